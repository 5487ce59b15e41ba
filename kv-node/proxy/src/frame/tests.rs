//! The frames arrive as they were sent, and keep their bytes from one release to the next.

use proptest::prelude::*;

use super::*;

#[test]
fn frames_arrive_as_they_were_and_only_whole() {
    let to_node = [
        ToNode::Input { acknowledged: 7, bytes: b"PING\r\n" },
        ToNode::End { silence_ms: 5 },
        ToNode::Resume { offset: 1, silence_ms: 2, items_count: 3, has_sent_more: true, token: b"token" },
        ToNode::Item { key: b"key", value: b"value" },
        ToNode::Ports(b"ports"),
        ToNode::KeepsTo(b"cluster"),
    ];
    for frame in to_node {
        let mut out = BytesMut::new();
        frame.encode(&mut out);
        assert_eq!(ToNode::decode(&out, 100), Ok(Some((frame, out.len()))));
        assert!((0..out.len()).all(|end| ToNode::decode(&out[..end], 100) == Ok(None)));
    }

    let status = Status { term: 3, leads: true, members: vec!["a:1".into(), "b:2".into()], ..Status::default() };
    let limit = ToProxy::MessageLimit(MessageLimit { hard_bytes: 3, soft_bytes: 2, soft_s: 1 });
    let to_proxy =
        [ToProxy::Ready, ToProxy::Attached(4), ToProxy::Move, ToProxy::Close("why"), ToProxy::Status(status), limit];
    for frame in to_proxy {
        let mut out = BytesMut::new();
        frame.encode(&mut out);
        assert_eq!(ToProxy::decode(&out, 100), Ok(Some((frame, out.len()))));
        assert!((0..out.len()).all(|end| ToProxy::decode(&out[..end], 100) == Ok(None)));
    }
}

/// Proxies and nodes of different releases talk to each other.
#[test]
fn the_bytes_stay_the_same() {
    let hello = Hello::Client(ClientHello { id: 1, attempt: 2, resumes: true, ..ClientHello::default() });
    let request = b"*2\r\n$9\r\nKV.ATTACH\r\n$22\r\n\x01\x02\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\0\x01\x01\x01\r\n";
    assert_eq!(hello.to_request(), request);
    assert!(Hello::decode(&request[24..46]) == Ok(hello));

    let all = [Change::Put(b"k", b"v"), Change::Remove(b"r"), Change::RemovePrefix(b"")];
    let mut changes = Vec::new();
    all.iter().for_each(|change| change.encode(&mut changes));
    assert_eq!(changes, b"\x01\x01\0\0\0k\x01\0\0\0v\x02\x01\0\0\0r\x03\0\0\0\0");
    assert_eq!(Change::decode_all(&changes).unwrap(), all);

    let output = Output {
        following_bytes: 0,
        offset: 6,
        limit: 7,
        is_resumable: true,
        wants_acknowledgment: true,
        has_only_messages: false,
        token: b"t",
        changes: b"",
    };
    let mut out = BytesMut::new();
    ToProxy::Output(output).encode(&mut out);
    Output::set_following_bytes(&mut out, 5);
    assert_eq!(out, b"\x01\x1e\0\0\0\x05\0\0\0\0\0\0\0\x06\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\x03\x01\0\0\0t"[..]);
}

#[test]
fn the_bytes_of_all_flags_and_of_an_end_stay_the_same() {
    let hello = Hello::Client(ClientHello { id: 1, attempt: 2, is_remote: false, resumes: true, serves_shards: true });
    let request = b"*2\r\n$9\r\nKV.ATTACH\r\n$23\r\n\x01\x02\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\0\x01\x01\x01\x01\r\n";
    assert_eq!(hello.to_request(), request);
    assert!(Hello::decode(&request[24..47]) == Ok(hello));

    let bytes = b"\x02\x08\0\0\0\x07\0\0\0\0\0\0\0";
    assert_eq!(ToNode::decode(bytes, 100), Ok(Some((ToNode::End { silence_ms: 7 }, bytes.len()))));
}

#[test]
fn the_bytes_about_shards_stay_the_same() {
    let hello = Hello::Discovery { login: Login::default(), serves_shards: true, follows_successors: false };
    assert_eq!(hello.to_request(), b"*2\r\n$9\r\nKV.ATTACH\r\n$6\r\n\x01\x03\0\0\0\0\r\n");
    assert!(Hello::decode(b"\x01\x03\0\0\0\0") == Ok(hello));

    let ports = Ports { host: "::1".parse().unwrap(), by_shard: [(2, 258)].into() };
    let bytes = b"\x03\0\0\0::1\x02\0\0\0\0\0\0\0\x02\x01\0\0\0\0\0\0";
    assert_eq!((&ports.encode()[..], Ports::decode(bytes)), (&bytes[..], Ok(ports.clone())));

    let seat = Seat { generation: 3, is_removed: true, cluster: "c".into(), addresses: vec!["a".into()] };
    let roster = Roster { id: "i".into(), seats: [(2, seat)].into() };
    assert_eq!(roster.encode(), b"\x01\0\0\0i\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\x01\x01\0\0\0c\x05\0\0\0\x01\0\0\0a");
    let status = ToProxy::Status(Status { roster: Some(roster), members: vec!["m".into()], ..Status::default() });
    let mut out = BytesMut::new();
    status.encode(&mut out);
    assert_eq!((out[0], ToProxy::decode(&out, 100)), (8, Ok(Some((status, out.len())))));
}

#[test]
fn the_bytes_about_successors_stay_the_same() {
    let hello = Hello::Discovery { login: Login::default(), serves_shards: false, follows_successors: true };
    assert_eq!(hello.to_request(), b"*2\r\n$9\r\nKV.ATTACH\r\n$7\r\n\x01\x04\0\0\0\0\0\r\n");
    assert!(Hello::decode(b"\x01\x04\0\0\0\0\0") == Ok(hello));
    assert_eq!(ToNode::decode(b"\x06\x01\0\0\0c", 100), Ok(Some((ToNode::KeepsTo(b"c"), 6))));

    let predecessors = Some(vec!["p".into()]);
    let status = ToProxy::Status(Status { roster: Some(Roster::default()), predecessors, ..Status::default() });
    let mut out = BytesMut::new();
    status.encode(&mut out);
    assert_eq!(out, [&b"\x09\x26\0\0\0\x05\0\0\0\x01\0\0\0p\x04\0\0\0"[..], &[0; 25]].concat());
    assert_eq!(ToProxy::decode(&out, 100), Ok(Some((status, out.len()))));
}

#[test]
fn a_long_frame_is_refused_before_its_body_arrives() {
    assert_eq!(ToNode::decode(b"\x01\x65\0\0\0", 100), Err(Malformed));
}

proptest! {
    #[test]
    fn no_bytes_cause_a_panic(kind in 0u8..10, body in prop::collection::vec(0u8..4, 0..60)) {
        let frame = [&[kind, body.len() as u8, 0, 0, 0][..], &body].concat();
        let _ = (ToNode::decode(&frame, 100), ToProxy::decode(&frame, 100));
        let _ = (Hello::decode(&body), Change::decode_all(&body), Ports::decode(&body));
    }
}
