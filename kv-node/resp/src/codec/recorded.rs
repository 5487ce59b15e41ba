//! Decodes the commands that Redis has recorded, in an AOF or for its replicas.

use bytes::{Bytes, BytesMut};

use super::oversized::{Fault, Rest};
use super::{Oversized, RequestDecoder, RequestDecoderExt, RequestError};

pub enum Recorded {
    Command(Vec<Bytes>),
    /// A command above a limit. `start` has up to two of its first words.
    TooLarge {
        start: Vec<Bytes>,
        limit: Oversized,
    },
}

/// It reports an oversized command only at its end, so offsets always lie between commands.
#[derive(Default)]
pub struct RecordedDecoder {
    decoder: RequestDecoder,
    skipped: Option<(Recorded, Rest)>,
}

impl RecordedDecoder {
    /// Returns the next command and its length, once `source` has had all of it.
    pub fn decode(&mut self, source: &mut BytesMut) -> Result<Option<(Recorded, u64)>, RequestError> {
        let recorded = loop {
            if let Some((_, rest)) = &mut self.skipped {
                let before = source.len();
                let is_complete = rest.discard(source)?;
                self.decoder.taken_bytes += (before - source.len()) as u64;
                break self.skipped.take_if(|_| is_complete).map(|(recorded, _)| recorded);
            }
            match self.decoder.take_counted(source) {
                Ok(command) => break command.map(Recorded::Command),
                Err(Fault::Oversized(limit, rest)) => {
                    let words = self.decoder.partial.take().into_iter().flat_map(|partial| partial.arguments);
                    self.skipped = Some((Recorded::TooLarge { start: words.take(2).collect(), limit }, rest));
                }
                Err(fault) => return Err(fault.into()),
            }
        };
        self.decoder.reserve_ahead(source);
        Ok(recorded.map(|recorded| (recorded, self.decoder.take_taken_bytes())))
    }
}

#[cfg(test)]
mod tests {
    use super::super::BULK_BYTES_MAX;
    use super::*;

    #[test]
    fn an_oversized_command_is_passed_over_as_a_whole() {
        let value = "x".repeat(BULK_BYTES_MAX + 1);
        let large = format!("*4\r\n$5\r\nRPUSH\r\n$1\r\nk\r\n${}\r\n{value}\r\n$1\r\ny\r\n", value.len());
        let small = "*1\r\n$4\r\nPING\r\n";
        let (mut decoder, mut buffer, mut found) = (RecordedDecoder::default(), BytesMut::new(), Vec::new());
        for part in [large.as_str(), small].concat().as_bytes().chunks(1 << 20) {
            buffer.extend_from_slice(part);
            found.extend(std::iter::from_fn(|| decoder.decode(&mut buffer).unwrap()));
        }
        let [(Recorded::TooLarge { start, .. }, large_bytes), (Recorded::Command(next), small_bytes)] = &found[..]
        else {
            panic!("{} commands", found.len());
        };
        assert_eq!([&start[..], &next[..]].concat(), ["RPUSH", "k", "PING"]);
        assert_eq!([*large_bytes, *small_bytes], [large.len() as u64, small.len() as u64]);
    }
}
