//! Cutovers from a server whose JSON documents cannot be copied by their dumps or commands. It is a
//! mock with one document, which reads one number a bit off, or shows one in a short form, as Redis
//! does.

use std::io::{BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use super::files::aof_of;
use super::json::module_id;
use super::{connect, import, one_node};
use crate::cluster::resp::{Reply, read_reply, several};

const WRITTEN: &str = "0.10000000000000002";
const STORED: &str = "0.1";
const EXPIRY_MS: i64 = 7_000_000_000_000;
/// `ReJSON-RL` in its version 9.
const UNKNOWN_ID: u64 = 0x45e2_5238_df91_2c09;
/// In its version 4, which is CBOR.
pub(super) const CBOR_ID: u64 = 0x45e2_5238_df91_2c04;

/// The moment of a cutover at which a client writes to the document.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Moment {
    Never,
    /// Just before the import reads the text that it is going to copy.
    Copy,
    /// Just before the pause, so that the copy has to be made during it.
    Pause,
}

struct Source {
    moment: Moment,
    items: Vec<&'static str>,
    /// The reply to `DUMP`.
    dump: Vec<u8>,
    stream: Vec<u8>,
    replica: Option<TcpStream>,
    reads_count: usize,
}

impl Source {
    /// Returns its URL.
    fn start(moment: Moment, [written, shown]: [&'static str; 2], dump: Vec<u8>) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let url = format!("redis://{}", listener.local_addr().expect("it is bound"));
        let stream = aof_of(&several(&format!("JSON.SET k $ [{written}]; PEXPIREAT k {EXPIRY_MS}")));
        let source =
            Arc::new(Mutex::new(Source { moment, items: vec![shown], dump, stream, replica: None, reads_count: 0 }));

        std::thread::spawn(move || {
            for connection in listener.incoming().flatten() {
                let source = Arc::clone(&source);
                std::thread::spawn(move || serve(&connection, &source));
            }
        });
        url
    }

    fn append_at(&mut self, moment: Moment) {
        if self.moment != moment {
            return;
        }
        self.moment = Moment::Never;

        let command = aof_of(&several(&format!("JSON.ARRAPPEND k $ {WRITTEN}")));
        self.replica.as_ref().expect("the import follows").write_all(&command).expect("it is connected");
        self.stream.extend(command);
        self.items.push(STORED);
    }

    fn answer(&mut self, request: &[&str], connection: &TcpStream) -> Vec<u8> {
        match request {
            ["CLIENT", "PAUSE", ..] => {
                self.append_at(Moment::Pause);
                b"+OK\r\n".to_vec()
            }
            ["PING" | "SELECT" | "CLIENT", ..] => b"+OK\r\n".to_vec(),
            ["INFO", ..] => {
                let end = self.stream.len();
                let info = format!("redis_version:8.8.0\r\nrole:master\r\nmaster_repl_offset:{end}\r\ndb0:keys=1,\r\n");
                bulk(info.as_bytes())
            }
            ["REPLCONF", "ACK", _] | [] => Vec::new(),
            ["PSYNC", ..] => {
                self.replica = connection.try_clone().ok();
                let start = format!("+FULLRESYNC {:040} 0\r\n$18\r\nREDIS0011", 1);
                [start.as_bytes(), &[0xff], &[0; 8], &self.stream].concat()
            }
            ["SCAN", ..] => b"*2\r\n$1\r\n0\r\n*1\r\n$1\r\nk\r\n".to_vec(),
            ["EXISTS", _] => b":1\r\n".to_vec(),
            ["TYPE", _] => b"+ReJSON-RL\r\n".to_vec(),
            ["PEXPIRETIME", _] => format!(":{EXPIRY_MS}\r\n").into(),
            ["DUMP", _] => self.dump.clone(),
            ["JSON.GET", _] => {
                // The first two reads are those of the comparison.
                self.reads_count += 1;
                if self.reads_count == 3 {
                    self.append_at(Moment::Copy);
                }
                bulk(format!("[{}]", self.items.join(",")).as_bytes())
            }
            _ => b"-ERR unknown command\r\n".to_vec(),
        }
    }
}

fn bulk(bytes: &[u8]) -> Vec<u8> {
    [format!("${}\r\n", bytes.len()).as_bytes(), bytes, b"\r\n"].concat()
}

/// The reply with a payload of a module's type.
fn dump(id: u64, data: &[u8]) -> Vec<u8> {
    bulk(&[&[7], &module_id(id)[..], data, &[0, 15, 0], &[0; 8]].concat())
}

fn serve(mut connection: &TcpStream, source: &Mutex<Source>) -> std::io::Result<()> {
    connection.set_nodelay(true)?;
    let mut requests = BufReader::new(connection);
    loop {
        let words: Vec<String> = read_reply(&mut requests)?.items().iter().filter_map(Reply::text).collect();
        let mut source = source.lock().expect("no panic");
        let reply = source.answer(&words.iter().map(String::as_str).collect::<Vec<_>>(), connection);
        connection.write_all(&reply)?;
    }
}

#[test]
fn a_cutover_copies_the_text_of_a_document_that_differs_or_has_an_unknown_encoding() {
    const COPIED: &str = "copied 1 JSON documents again";

    let cluster = one_node();
    for (moment, options, printed, expected) in [
        (Moment::Never, &[][..], COPIED, "[0.1]"),
        (Moment::Copy, &[], COPIED, "[0.1,0.1]"),
        (Moment::Pause, &[], COPIED, "[0.1,0.1]"),
        (Moment::Never, &["--scan"], "copied 1 keys", "[0.1]"),
    ] {
        let url = Source::start(moment, [WRITTEN, STORED], dump(UNKNOWN_ID, b""));
        import(&cluster.address(1), &[&["--from", &url, "--flush", "--cut-over"], options].concat(), 0, printed);

        let mut node = connect(&cluster, 1);
        assert_eq!(node.ask("JSON.GET k").text().as_deref(), Some(expected));
        assert_eq!(node.ask("PEXPIRETIME k").integer(), Some(EXPIRY_MS));
    }
}

#[test]
fn a_number_of_16_bits_stays_exact_although_redis_shows_it_shorter() {
    let typed_array = dump(CBOR_ID, b"\x05\x05\xd8\x54\x42\xb1\x5c");
    let refusal = b"-ERR unknown command\r\n".to_vec();

    let cluster = one_node();
    for (written, dump, options, is_copied_again) in [
        ("300.25", &typed_array, &[][..], false),
        ("300.25", &refusal, &[], false),
        ("300.25", &typed_array, &["--scan"], false),
        ("7", &typed_array, &[], true),
    ] {
        let url = Source::start(Moment::Never, [written, "300.3"], dump.clone());
        let printed =
            import(&cluster.address(1), &[&["--from", &url, "--flush", "--cut-over"], options].concat(), 0, "");
        assert_eq!(printed.contains("JSON documents again"), is_copied_again, "{printed}");
        assert_eq!(connect(&cluster, 1).ask("JSON.GET k").text().as_deref(), Some("[300.25]"), "{printed}");
    }
}

#[test]
fn a_number_that_loses_digits_stops_a_cutover_and_a_comparison() {
    const LONG: &str = "25000000000000000001";

    let cluster = one_node();
    for (mode, refusal) in [(&[][..], "has a JSON number that loses digits"), (&["--scan"], "becomes the nearest")] {
        let url = Source::start(Moment::Never, [LONG, LONG], dump(UNKNOWN_ID, b""));
        let run = |options: &[&str], code, text: &str| {
            import(&cluster.address(1), &[&["--from", &url], mode, options].concat(), code, text);
        };
        run(&["--flush", "--cut-over"], 1, refusal);
        import(&cluster.address(1), &["--finish"], 0, "the import has ended");
        run(&["--flush", "--cut-over", "--skip-unsupported"], 0, "1 JSON documents have numbers that are rounded");
        run(&["--compare"], 1, "has a JSON number that loses digits");
        run(&["--compare", "--skip-unsupported"], 0, "both sides are equal");
    }
}
