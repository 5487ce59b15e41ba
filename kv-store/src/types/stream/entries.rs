//! Fills a new stream with many entries at once.

use super::{NewId, StreamOp};
use crate::base::kind::Kind;
use crate::base::limits::VALUE_BYTES_MAX;
use crate::base::stream_id::StreamId;
use crate::keyspace::applying::Applying;
use crate::outcome::Outcome;
use crate::storage::stream_records::{self, Head};

/// Entries with rising ids.
pub(crate) struct Entries(Vec<(StreamId, Vec<u8>)>);

impl Entries {
    /// Those of the first ops that only add an entry, and that only a lack of memory can refuse.
    pub(crate) fn of<'o, 'a: 'o>(ops: impl Iterator<Item = &'o StreamOp<'a>>) -> Entries {
        let mut last = StreamId::ZERO;
        let entry = |op: &StreamOp<'_>| match *op {
            StreamOp::Add { id: NewId::Exact(id), ref fields, if_present: false, trim: None } if id > last => {
                last = id;
                Some((id, stream_records::encode_entry(fields))).filter(|(_, entry)| entry.len() <= VALUE_BYTES_MAX)
            }
            _ => None,
        };
        Entries(ops.map_while(entry).collect())
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Makes them the stream of a key that is absent. `None` if there are none.
    pub(crate) fn fill(&self, entry: &mut Applying<'_>, key: &[u8]) -> Option<Outcome> {
        let &(last, _) = self.0.last()?;
        let filled = entry.allow_growth(key, self.0.iter().map(|(_, entry)| entry.len())).and_then(|()| {
            entry.edit(key, Kind::Stream, &[], |stream| {
                stream.large().append(self.0.iter().map(|(id, entry)| ((id.ms, id.sequence), &entry[..])));
                stream.set_head(Head { last, added_count: self.len() as u64, greatest_removed: StreamId::ZERO });
            })
        });
        Some(filled.err().unwrap_or(Outcome::Done))
    }
}
