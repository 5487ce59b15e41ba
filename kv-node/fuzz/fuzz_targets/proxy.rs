//! Reads arbitrary bytes as each thing that a link between a proxy and a node carries.
//!
//! The decoders ignore unknown flags and the rest of some bodies. So a round trip must give the
//! same value, but not always the same bytes.

#![no_main]

use bytes::BytesMut;
use kv_node_proxy::frame::{Change, Hello, ToNode, ToProxy};
use kv_server::unstable::testing::read_token_and_item;
use libfuzzer_sys::fuzz_target;

const BODY_BYTES_MAX: usize = 1 << 20;

fuzz_target!(|data: &[u8]| {
    read_hello(data);
    read_changes(data);
    read_token_and_item(data);
    read_frames_to_node(data);
    read_frames_to_proxy(data);

    // Few mutations keep the length of a frame right, so the input is also a kind and a body.
    if let Some((kind, body)) = data.split_first() {
        let length = (body.len() as u32).to_le_bytes();
        let frame = [&[*kind][..], &length, body].concat();
        read_frames_to_node(&frame);
        read_frames_to_proxy(&frame);
    }
});

fn read_hello(bytes: &[u8]) {
    let Ok(hello) = Hello::decode(bytes) else { return };

    // The argument follows four lines of RESP.
    let request = hello.to_request();
    let rest = request.splitn(5, |byte| *byte == b'\n').last().expect("it is not empty");
    let argument = rest.strip_suffix(b"\r\n").expect("it is a bulk string");
    // A hello has passwords, so it cannot be printed.
    assert!(Hello::decode(argument) == Ok(hello));
}

fn read_changes(bytes: &[u8]) {
    let Ok(changes) = Change::decode_all(bytes) else { return };

    let mut encoded = Vec::new();
    for change in changes {
        change.encode(&mut encoded);
    }
    assert_eq!(encoded, bytes);
}

fn read_frames_to_node(mut bytes: &[u8]) {
    while let Ok(Some((frame, length))) = ToNode::decode(bytes, BODY_BYTES_MAX) {
        assert_eq!(ToNode::decode(&bytes[..length - 1], BODY_BYTES_MAX), Ok(None));

        let mut encoded = BytesMut::new();
        frame.encode(&mut encoded);
        assert_eq!(ToNode::decode(&encoded, BODY_BYTES_MAX), Ok(Some((frame, encoded.len()))));
        bytes = &bytes[length..];
    }
}

fn read_frames_to_proxy(mut bytes: &[u8]) {
    while let Ok(Some((frame, length))) = ToProxy::decode(bytes, BODY_BYTES_MAX) {
        assert_eq!(ToProxy::decode(&bytes[..length - 1], BODY_BYTES_MAX), Ok(None));
        if let ToProxy::Output(output) = &frame {
            read_changes(output.changes);
            read_token_and_item(output.token);
        }

        let mut encoded = BytesMut::new();
        frame.encode(&mut encoded);
        assert_eq!(ToProxy::decode(&encoded, BODY_BYTES_MAX), Ok(Some((frame, encoded.len()))));
        bytes = &bytes[length..];
    }
}
