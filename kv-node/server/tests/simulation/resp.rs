//! A client's side of the Redis protocol. It shares no code with the server.

use bytes::{Buf, BytesMut};
use kv_node_proxy::Closing;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinHandle;

use crate::network::Stream;

/// A reply, without the differences between RESP2 and RESP3.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Value {
    Nil,
    Number(i64),
    Text(String),
    Error(String),
    List(Vec<Value>),
    Push(Vec<Value>),
}

impl Value {
    /// Its texts, at any depth.
    pub(crate) fn texts(&self) -> Vec<&str> {
        match self {
            Value::Text(text) => vec![text],
            Value::List(items) | Value::Push(items) => items.iter().flat_map(Value::texts).collect(),
            Value::Nil | Value::Number(_) | Value::Error(_) => Vec::new(),
        }
    }

    /// Takes a value from the start of `input`. `None` if it is not whole yet.
    fn parse(input: &mut &[u8]) -> Option<Value> {
        let end = input.windows(2).position(|pair| pair == b"\r\n")?;
        let (kind, line) = (input[0], String::from_utf8_lossy(&input[1..end]).into_owned());
        input.advance(end + 2);

        let number = || line.parse::<i64>().unwrap_or_else(|_| panic!("not a number: {line:?}"));
        let mut items = |count: i64| (0..count).map(|_| Value::parse(input)).collect::<Option<Vec<_>>>();
        match kind {
            b'+' => Some(Value::Text(line)),
            b'-' => Some(Value::Error(line)),
            b':' => Some(Value::Number(number())),
            b'_' => Some(Value::Nil),
            b'$' | b'*' if number() < 0 => Some(Value::Nil),
            b'*' => items(number()).map(Value::List),
            b'%' => items(2 * number()).map(Value::List),
            b'>' => items(number()).map(Value::Push),
            b'$' | b'=' => {
                let text = input.get(..number() as usize + 2)?.strip_suffix(b"\r\n").expect("a line end");
                let text = String::from_utf8_lossy(text).into_owned();
                input.advance(number() as usize + 2);
                Some(Value::Text(text))
            }
            _ => panic!("not a reply: {:?} {line:?}", char::from(kind)),
        }
    }
}

/// The other end has closed or reset the connection.
#[derive(Debug)]
pub(crate) struct Closed;

pub(crate) struct Socket {
    stream: Stream,
    input: BytesMut,
    /// The proxy's task for this client.
    relay: Option<JoinHandle<Option<Closing>>>,
}

impl Socket {
    pub(crate) fn new(stream: Stream, relay: Option<JoinHandle<Option<Closing>>>) -> Socket {
        Socket { stream, input: BytesMut::new(), relay }
    }

    /// Leaves the proxy, and returns why that has closed the connection first, if it has.
    pub(crate) async fn into_closing(self) -> Option<Closing> {
        drop(self.stream);
        self.relay.expect("it is a client of the proxy").await.expect("the relay has not panicked")
    }

    /// Sends a pipeline, which may arrive in parts. If that fails, the next read shows it.
    pub(crate) async fn send(&mut self, requests: &[Vec<String>]) {
        let _ = self.stream.write_all(encode(requests).as_bytes()).await;
    }

    /// Sends a pipeline that arrives as a whole, so that an idle session takes it as one batch.
    pub(crate) fn send_whole(&mut self, requests: &[Vec<String>]) {
        self.stream.send(encode(requests).as_bytes());
    }

    /// Waits for the next reply or message. Cancel safe.
    pub(crate) async fn next(&mut self) -> Result<Value, Closed> {
        loop {
            let mut rest = &self.input[..];
            if let Some(value) = Value::parse(&mut rest) {
                self.input.advance(self.input.len() - rest.len());
                return Ok(value);
            }

            self.input.reserve(16 << 10);
            if self.stream.read_buf(&mut self.input).await.map_err(|_| Closed)? == 0 {
                return Err(Closed);
            }
        }
    }

    /// Sends a request whose words are separated by spaces, and returns the next value.
    pub(crate) async fn ask(&mut self, line: &str) -> Result<Value, Closed> {
        self.send(&[words(line)]).await;
        self.next().await
    }
}

fn encode(requests: &[Vec<String>]) -> String {
    let mut output = String::new();
    for request in requests {
        output += &format!("*{}\r\n", request.len());
        for word in request {
            output += &format!("${}\r\n{word}\r\n", word.len());
        }
    }
    output
}

pub(crate) fn words(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}
