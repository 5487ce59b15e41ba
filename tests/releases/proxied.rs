//! Three nodes of 19b04c3e with a cluster key, which were killed before their proxy got the replies
//! to its clients' last requests.
//!
//! `links` has what the proxy of that release then sent to resume each client. Today's leader must
//! give the replies that a leader of that release gave, and run no write again.

use std::fs;
use std::io::{self, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;

use serde_json::json;

use super::unpack_cluster;
use crate::cluster::resp::{Connection, read_reply};
use crate::cluster::{PATIENCE, eventually};

/// The fingerprints that 19b04c3e has derived from the two keys of the file.
const FINGERPRINTS: [&str; 2] = ["033119d6e4167171", "1b49478921d9eba8"];

/// Each client, and the replies that it has missed.
const MISSED: [(&str, &[&str]); 3] = [
    ("writer", &[":3", ":4", r#"$"4""#, "+OK", "+QUEUED", "*[:5]", r#"$"writer""#, r#"$"ada""#, ":6"]),
    ("worker", &[r#"*[$"jobs", $"first"]"#, ":1"]),
    (
        "subscriber",
        &[r#"*[$"message", $"news", $"missed"]"#, r#"*[$"pmessage", $"n*", $"news", $"missed"]"#, r#"*[$"pong", $""]"#],
    ),
];

/// The kinds of frames, which are given here because a released proxy never learns other ones.
const INPUT: u8 = 1;
const OUTPUT: u8 = 1;
const READY: u8 = 2;
const ATTACHED: u8 = 3;
const MOVE: u8 = 4;
const MESSAGE_LIMIT: u8 = 7;

#[test]
fn nodes_of_19b04c3e_keep_their_cluster_key_and_resume_the_clients_of_its_proxy() {
    let (mut cluster, unpacked) = unpack_cluster("19b04c3e", "cluster");
    let dir = unpacked.path().join("cluster");
    let key = format!("--cluster-key-file={}", dir.join("cluster.key").display());
    for id in 1..=3 {
        cluster.run_with(id, &[&key, "--at-least-once-pops"]);
    }
    cluster.await_writes(1);
    let status = cluster.ask(1).expect("it answers");
    assert_eq!((&status["peer_protection"], &status["cluster_keys"]), (&json!("key"), &json!(FINGERPRINTS)));

    for (client, expected) in MISSED {
        let link = eventually(client, || resume(&cluster.address(cluster.leader()), &dir.join("links"), client));
        let mut link = BufReader::new(link);
        for reply in expected {
            assert_eq!(format!("{:?}", read_reply(&mut link).expect("a reply")), *reply, "{client}");
        }
    }

    let mut client = Connection::open(&cluster.address(1)).expect("it runs");
    let replies = ["GET direct", "LRANGE jobs 0 -1", "SELECT 2", "GET counter"].map(|request| client.ask(request));
    assert_eq!(format!("{replies:?}"), r#"[$"6", *[$"second"], +OK, $"6"]"#);
    cluster.expect_match();
}

/// Sends the recorded hello, token and items of a client. Fails if the node does not lead.
fn resume(address: &str, links: &Path, client: &str) -> io::Result<Link> {
    let recorded = |part: &str| fs::read(links.join(client).with_extension(part)).expect("it is there");
    let stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    let mut link = Link { stream, input: recorded("input"), outputs_count: 0, following_bytes: 0 };

    for (bytes, answer) in [(with_later_flags(&recorded("hello")), READY), (recorded("resume"), ATTACHED)] {
        link.stream.write_all(&bytes)?;
        link.expect_frame(answer)?;
    }
    Ok(link)
}

/// Adds the two flags without which a node refuses the proxy as older than 0.1.6.
fn with_later_flags(request: &[u8]) -> Vec<u8> {
    let hello = request.strip_prefix(b"*2\r\n$9\r\nKV.ATTACH\r\n$20\r\n").expect("the hello of a client");
    [b"*2\r\n$9\r\nKV.ATTACH\r\n$22\r\n", &hello[..20], b"\x01\x01\r\n"].concat()
}

/// The proxy's end of a link. Reading it gives the bytes for the client.
struct Link {
    stream: TcpStream,
    /// The client's requests without a reply, until they are sent again.
    input: Vec<u8>,
    outputs_count: u64,
    /// The bytes behind the last output frame that are not read yet.
    following_bytes: u64,
}

impl Link {
    /// Returns the body of the next frame, apart from limits of messages.
    fn expect_frame(&mut self, wanted: u8) -> io::Result<Vec<u8>> {
        let mut head = [0; 5];
        self.stream.read_exact(&mut head)?;
        let [kind, length @ ..] = head;
        if kind == MOVE {
            return Err(io::Error::other("the node does not lead"));
        }

        let mut body = vec![0; u32::from_le_bytes(length) as usize];
        self.stream.read_exact(&mut body)?;
        if kind == MESSAGE_LIMIT {
            return self.expect_frame(wanted);
        }
        assert_eq!(kind, wanted, "{}", body.escape_ascii());
        Ok(body)
    }

    /// Acknowledges the output frames so far. The first acknowledgment carries the input.
    fn acknowledge(&mut self) -> io::Result<()> {
        let body = [&self.outputs_count.to_le_bytes()[..], &std::mem::take(&mut self.input)].concat();
        self.stream.write_all(&[&[INPUT][..], &(body.len() as u32).to_le_bytes(), &body].concat())
    }
}

impl Read for Link {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.following_bytes == 0 {
            if self.outputs_count > 0 {
                self.acknowledge()?;
            }
            let body = self.expect_frame(OUTPUT)?;
            self.following_bytes = u64::from_le_bytes(*body.first_chunk().expect("a whole frame"));
            self.outputs_count += 1;
        }

        let count = (&self.stream).take(self.following_bytes).read(buffer)?;
        self.following_bytes -= count as u64;
        Ok(count)
    }
}
