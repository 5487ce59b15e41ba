//! Translates between the [model](super::model) of a stream with one group, and the store.

use kv_store::Outcome;
use kv_store::values::stream::{GroupOp, NewId, StreamError, StreamId, StreamOp, StreamOutcome, StreamRef};

use super::model::{Action, Element, GROUP, Progress};
use super::name_of;
use crate::store::Output;

const GROUP_NAME: &[u8] = b"group";

pub(super) fn op<'a>(action: &Action, names: &[&'a [u8]]) -> StreamOp<'a> {
    let op = match *action {
        Action::Deliver(count) => GroupOp::Read {
            consumer: b"consumer",
            count: count as u64,
            is_acknowledged: false,
            after: vec![None],
            others: Vec::new(),
        },
        Action::Acknowledge(place) => GroupOp::Acknowledge { ids: vec![StreamId { ms: 0, sequence: place as u64 }] },
        Action::CreateGroup => GroupOp::Create { after: None, read_count: None, creates_stream: true },
        _ => return StreamOp::Add { id: NewId::At(0), fields: vec![(b"f", names[0])], if_present: true, trim: None },
    };
    StreamOp::Group { name: GROUP_NAME, op }
}

pub(crate) fn output(outcome: StreamOutcome) -> Output {
    match outcome {
        StreamOutcome::Added(id) => Output::Number(id.sequence as i64),
        StreamOutcome::Delivered { streams, .. } => {
            let entries = streams.iter().flatten().map(|delivery| delivery.entry().expect("no entry is removed"));
            Output::Popped(0, entries.map(|entry| (name_in(entry), entry.id.sequence as i32)).collect())
        }
        StreamOutcome::Refused { error: StreamError::GroupExists | StreamError::NoStream, .. } => Output::Done(false),
        other => Output::Other(Outcome::Stream(other)),
    }
}

fn name_in(entry: kv_store::values::stream::StreamEntry<'_>) -> super::Name {
    name_of(entry.fields().next().expect("an entry has a field").1)
}

pub(super) fn elements(stream: StreamRef<'_>) -> Vec<Element> {
    let last_delivered = stream.group(GROUP_NAME).expect("it has created the stream").last_delivered;
    let entries = stream.range(StreamId::ZERO..=StreamId::MAX).map(|entry| {
        let progress = match stream.pending(GROUP_NAME, entry.id..=entry.id).next() {
            Some(_) => Progress::Pending,
            None if entry.id <= last_delivered => Progress::Acknowledged,
            None => Progress::New,
        };
        (name_in(entry), progress as i32)
    });
    [GROUP].into_iter().chain(entries).collect()
}
