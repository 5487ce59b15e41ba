//! The bytes of work that a node hands to the leader, and of the replies.
//!
//! ```text
//! work    := version:u8 (32)  receipt id:32 x u8  many(bytes(user)  since:u64  job)
//! answer  := rest:u8  replies  types    the other jobs were not executed (0), or may be (1)
//! note    := replies                    of a receipt: those since the last receipt
//!          | (request:u64  bytes)...    the same for the client of a proxy
//! kill    := version:u8 (0): stops the script that runs
//! job     := protocol:u8 (2, 3)  is transaction:u8  many(watched)  many(item)
//! item    := kind:u8 (0)  many(bytes)   a request
//!          | kind:u8 (1)  bytes         the reply to one
//!          | kind:u8 (2)  space:u32     the database of the next requests
//!          | kind:u8 (3)  space:u32  watched      a watched key of another database than 0
//!          | kind:u8 (4)  index:u64     until when the absent watched keys were unchanged
//!          | kind:u8 (5)  reads:u8      the reply is to have a trace, with the keys of reads or without
//!          | kind:u8 (6)  writes:u8     the job is a passenger
//!          | kind:u8 (7)  bytes         the address of the job's client
//! watched := bytes  index:u64  op:u32
//! replies := many(bytes), each as the client gets it
//! types   := (code:u8  effect:u8) for each reply: those of a refusal, or zeros
//! many(x) := count:u32  count x x
//! bytes   := length:u32  length x u8
//! ```
//!
//! Numbers are little-endian. Work without jobs cancels the work with that receipt id.
//!
//! A note needs no types: it ends with a job that has written, and no job runs behind a refusal
//! that clients retry.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut, TryGetError};
use kv_node_resp::{Code, Effect, Frame, FrameExt, Protocol, Refusal};
use kv_repl::calls::CALL_BYTES_MAX;
use kv_repl::unstable::ReceiptId;
use kv_store::{Index, Space, Version};

use crate::clients::watched::Watched;
use crate::jobs::trace::Trace;
use crate::jobs::{Address, Done, Item, Job, Origin, Passenger, Rest, Work};

const VERSION: u8 = 32;
/// Release 0.1.6 sends the same format under this number if it has no passenger and no address.
const PLAIN_VERSION: u8 = 4;
const REQUEST: u8 = 0;
const REPLY: u8 = 1;
const DATABASE: u8 = 2;
const WATCHED: u8 = 3;
const ABSENT_UNTIL: u8 = 4;
const TRACE: u8 = 5;
const PASSENGER: u8 = 6;
const ADDRESS: u8 = 7;

/// Takes the place of a reply that does not fit into an answer or a receipt.
const TOO_LARGE: &[u8] = b"-UNKNOWN the command has run, but its reply is too large to be forwarded by the leader\r\n";

/// The answer to a call to kill the running script, if there was one.
pub(crate) const KILLED: &[u8] = &[1];

pub(crate) fn encode_jobs(jobs: &[Job], id: ReceiptId) -> Bytes {
    let mut out = BytesMut::new();
    out.put_u8(VERSION);
    out.put_slice(&id.to_bytes());
    put_many(&mut out, jobs, |out, job| {
        put_bytes(out, &job.user);
        out.put_u64_le(job.user_since.get());
        out.put_u8(job.protocol.number() as u8);
        put_work(out, &job.work);
    });
    out.freeze()
}

/// The jobs and their receipt id; `None` if these bytes are none, or of another version.
pub(crate) fn decode_jobs(mut bytes: Bytes) -> Option<(Vec<Job>, ReceiptId)> {
    let (VERSION | PLAIN_VERSION) = bytes.try_get_u8().ok()? else { return None };
    let id = ReceiptId::from_bytes(bytes.first_chunk()?);
    bytes.advance(ReceiptId::BYTES);
    let jobs = take_many(&mut bytes, take_job).ok()?;
    bytes.is_empty().then_some((jobs, id))
}

fn take_job(from: &mut Bytes) -> Result<Job, TryGetError> {
    let user = take_bytes(from)?;
    let user_since = Index::new(from.try_get_u64_le()?);
    let protocol = if from.try_get_u8()? == 3 { Protocol::Resp3 } else { Protocol::Resp2 };
    Ok(Job { work: take_work(from)?, protocol, user, user_since })
}

fn put_work(out: &mut BytesMut, work: &Work) {
    let address = work.origin.address.text();
    let (in_zero, elsewhere): (Vec<_>, Vec<_>) = work.watched.iter().partition(|one| one.space == Space::ZERO);
    out.put_u8(work.is_transaction.into());
    put_many(out, &in_zero, |out, watched| put_watched(out, watched));
    let is_traced = work.trace != Trace::None;
    let options_count = usize::from(is_traced) + work.absent_until.iter().len() + work.passenger.iter().len();
    out.put_u32_le((options_count + usize::from(address.is_some()) + elsewhere.len() + work.items.len()) as u32);
    for watched in elsewhere {
        out.put_u8(WATCHED);
        out.put_u32_le(watched.space.get());
        put_watched(out, watched);
    }
    if let Some(index) = work.absent_until {
        out.put_u8(ABSENT_UNTIL);
        out.put_u64_le(index.get());
    }
    if is_traced {
        out.put_slice(&[TRACE, (work.trace == Trace::ReadsAndWrites).into()]);
    }
    if let Some(passenger) = work.passenger {
        out.put_slice(&[PASSENGER, (passenger == Passenger::Write).into()]);
    }
    if let Some(address) = address {
        out.put_u8(ADDRESS);
        out.put_u32_le(address.len() as u32);
        out.put_slice(address.as_bytes());
    }
    for item in &work.items {
        match item {
            Item::Request(request) => {
                out.put_u8(REQUEST);
                put_many(out, request, put_bytes);
            }
            Item::Reply(reply) => {
                out.put_u8(REPLY);
                put_bytes(out, reply);
            }
            Item::Database(space) => {
                out.put_u8(DATABASE);
                out.put_u32_le(space.get());
            }
            Item::ParkAs(_) => unreachable!("the client of a proxy is attached to the leader"),
        }
    }
}

fn take_work(from: &mut Bytes) -> Result<Work, TryGetError> {
    let is_transaction = from.try_get_u8()? != 0;
    let watched = take_many(from, |from| take_watched(Space::ZERO, from))?;
    let mut work = Work { watched, is_transaction, ..Work::default() };
    for _ in 0..from.try_get_u32_le()? {
        match from.try_get_u8()? {
            REPLY => work.items.push(Item::Reply(take_bytes(from)?)),
            DATABASE => work.items.push(Item::Database(Space::new(from.try_get_u32_le()?))),
            WATCHED => work.watched.push(take_watched(Space::new(from.try_get_u32_le()?), from)?),
            TRACE => work.trace = if from.try_get_u8()? == 0 { Trace::Writes } else { Trace::ReadsAndWrites },
            PASSENGER => {
                work.passenger = Some(if from.try_get_u8()? == 0 { Passenger::Read } else { Passenger::Write })
            }
            ADDRESS => {
                let address = String::from_utf8_lossy(&take_bytes(from)?).into_owned();
                work.origin = Origin::new(Address::Forwarded(Arc::new(address)));
            }
            ABSENT_UNTIL => work.absent_until = Some(Index::new(from.try_get_u64_le()?)),
            _ => work.items.push(Item::Request(take_many(from, take_bytes)?)),
        }
    }
    Ok(work)
}

fn put_watched(out: &mut BytesMut, watched: &Watched) {
    put_bytes(out, &watched.key);
    out.put_u64_le(watched.version.index.get());
    out.put_u32_le(watched.version.op);
}

fn take_watched(space: Space, from: &mut Bytes) -> Result<Watched, TryGetError> {
    let key = take_bytes(from)?;
    Ok(Watched {
        space,
        key,
        version: Version { index: Index::new(from.try_get_u64_le()?), op: from.try_get_u32_le()? },
    })
}

/// Encodes replies, each with its job. Those that would exceed `bytes_max` become errors.
pub(crate) fn encode_replies<'a>(replies: impl Iterator<Item = (&'a Frame, &'a Job)>, bytes_max: usize) -> Bytes {
    let mut out = BytesMut::new();
    put_replies(&mut out, replies, bytes_max);
    out.freeze()
}

fn put_replies<'a>(out: &mut BytesMut, replies: impl Iterator<Item = (&'a Frame, &'a Job)>, bytes_max: usize) {
    let replies: Vec<_> = replies.collect();
    let bytes_max = bytes_max.saturating_sub(replies.len() * (4 + TOO_LARGE.len()));
    put_many(out, &replies, |out, (reply, job)| {
        let reply = reply.to_bytes(job.protocol);
        let fits = reply.len() <= TOO_LARGE.len() || out.len() + reply.len() <= bytes_max;
        put_bytes(out, &if fits { reply } else { Bytes::from_static(TOO_LARGE) });
    });
}

/// Encodes the note for the client of a proxy. A reply that would exceed `bytes_max` stays empty.
pub(crate) fn encode_numbered<'a>(replies: impl Iterator<Item = (&'a Frame, &'a Job)>, bytes_max: usize) -> Bytes {
    let mut out = BytesMut::with_capacity(32);
    for (reply, job) in replies {
        out.put_u64_le(job.work.request);
        out.put_u32_le(0);
        let start = out.len();
        if start + reply.size_bytes() <= bytes_max {
            reply.encode(job.protocol, &mut out);
        }

        let length = (out.len() - start) as u32;
        out[start - size_of::<u32>()..start].copy_from_slice(&length.to_le_bytes());
    }
    out.freeze()
}

/// The replies in such a note, each with the number of its request.
pub(crate) fn decode_numbered(mut note: Bytes) -> impl Iterator<Item = (u64, Bytes)> {
    std::iter::from_fn(move || Some((note.try_get_u64_le().ok()?, take_bytes(&mut note).ok()?)))
}

pub(crate) fn encode_done(Done { replies, rest }: &Done, jobs: &[Job]) -> Bytes {
    let mut out = BytesMut::new();
    out.put_u8((*rest == Rest::Unknown).into());
    put_replies(&mut out, replies.iter().zip(jobs), CALL_BYTES_MAX - 2 * replies.len());
    for reply in replies {
        out.put_slice(&reply.refusal().map_or([0, 0], |refusal| [refusal.code as u8, refusal.effect as u8]));
    }
    out.freeze()
}

/// A refusal of an unknown type stays an ordinary error.
pub(crate) fn decode_done(mut bytes: Bytes) -> Option<Done> {
    let rest = if bytes.try_get_u8().ok()? == 0 { Rest::NotExecuted } else { Rest::Unknown };
    let mut replies = decode_replies(&mut bytes)?;
    let (types, _) = bytes.as_chunks();

    for (reply, numbers) in replies.iter_mut().zip(types) {
        if let Frame::Encoded(encoded) = reply
            && let Some(refusal) = refusal_in(encoded, *numbers)
        {
            *reply = Frame::Refused(refusal);
        }
    }
    Some(Done { replies, rest })
}

fn refusal_in(reply: &[u8], [code, effect]: [u8; 2]) -> Option<Refusal> {
    Refusal::decode(Code::from_number(code)?, Effect::from_number(effect)?, reply)
}

pub(crate) fn decode_replies(from: &mut Bytes) -> Option<Vec<Frame>> {
    let frame = |reply: Bytes| match &reply[..] {
        TOO_LARGE if let Some(lost) = Refusal::decode(Code::Unknown, Effect::ReplyLost, &reply) => Frame::Refused(lost),
        _ => Frame::Encoded(reply),
    };
    take_many(from, |from| take_bytes(from).map(frame)).ok()
}

fn put_many<T>(out: &mut BytesMut, many: &[T], put: impl Fn(&mut BytesMut, &T)) {
    out.put_u32_le(many.len() as u32);
    many.iter().for_each(|one| put(out, one));
}

fn put_bytes(out: &mut BytesMut, bytes: &Bytes) {
    out.put_u32_le(bytes.len() as u32);
    out.put_slice(bytes);
}

fn take_many<T>(from: &mut Bytes, take: impl Fn(&mut Bytes) -> Result<T, TryGetError>) -> Result<Vec<T>, TryGetError> {
    // The count is not trusted: memory is taken as items arrive.
    let count = from.try_get_u32_le()?;
    (0..count).map(|_| take(from)).collect()
}

fn take_bytes(from: &mut Bytes) -> Result<Bytes, TryGetError> {
    let length = from.try_get_u32_le()? as usize;
    if from.len() < length {
        return Err(TryGetError { requested: length, available: from.len() });
    }
    Ok(from.split_to(length))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jobs_and_replies_arrive_as_they_were() {
        let words = |words: &[&'static str]| words.iter().map(|word| Bytes::from_static(word.as_bytes())).collect();
        let version = Version { index: Index::new(7), op: 3 };
        let work = Work {
            trace: Trace::ReadsAndWrites,
            items: vec![
                Item::Database(Space::new(3)),
                Item::Request(words(&["GET", ""])),
                Item::Reply(Bytes::from_static(b"+PONG\r\n")),
            ],
            watched: [0, 2].map(|number| Watched { space: Space::new(number), key: "key".into(), version }).into(),
            absent_until: Some(Index::new(9)),
            is_transaction: true,
            passenger: None,
            origin: Origin::default(),
            request: 0,
        };
        let mut jobs = vec![
            Job { work, protocol: Protocol::Resp3, user: "default".into(), user_since: Index::ZERO },
            Job { user: "ada".into(), user_since: Index::new(7), ..job() },
        ];
        let id = ReceiptId::from_bytes(&[5; ReceiptId::BYTES]);
        let plain = [&[4], &encode_jobs(&jobs, id)[1..]].concat();
        assert_eq!(decode_jobs(plain.into()), Some((jobs.clone(), id)));

        jobs[0].work.passenger = Some(Passenger::Write);
        jobs[1].work.passenger = Some(Passenger::Read);
        jobs[1].work.origin = Origin::new(Address::Forwarded(Arc::new("10.0.0.7:5000".into())));
        let bytes = encode_jobs(&jobs, id);
        assert_eq!((decode_jobs(bytes.clone()), bytes[0]), (Some((jobs.clone(), id)), 32));
        for end in 0..bytes.len() {
            assert_eq!(decode_jobs(bytes.slice(..end)), None, "cut to {end} bytes");
        }

        let encoded = |reply: &'static [u8]| Frame::Encoded(Bytes::from_static(reply));
        let answer = encode_done(&Done { replies: vec![Frame::Null, Frame::Integer(5)], rest: Rest::Unknown }, &jobs);
        let replies = vec![encoded(b"_\r\n"), encoded(b":5\r\n")];
        assert_eq!(decode_done(answer), Some(Done { replies, rest: Rest::Unknown }));

        let replies = [Frame::Bulk(vec![0; 1000].into()), Frame::Integer(5)];
        let noted = decode_replies(&mut encode_replies(replies.iter().zip(&jobs), 1000)).unwrap();
        assert!(noted[0].is_unknown() && noted[0].to_bytes(Protocol::Resp2) == TOO_LARGE);
        assert_eq!(noted[1], encoded(b":5\r\n"));
    }

    fn job() -> Job {
        Job { work: Work::default(), protocol: Protocol::Resp2, user: Bytes::new(), user_since: Index::ZERO }
    }

    #[test]
    fn a_refusal_arrives_with_its_type_and_an_error_with_the_same_text_without_one() {
        for (code, effect) in (1..=9).flat_map(|code| (1..=6).map(move |effect| (code, effect))) {
            let refusal = Code::from_number(code).unwrap().because("why").with(Effect::from_number(effect).unwrap());
            let error = Frame::Encoded(format!("-{refusal}\r\n").into());
            let done = Done { replies: vec![error, Frame::Refused(refusal)], rest: Rest::NotExecuted };
            let answer = encode_done(&done, &[job(), job()]);
            assert!(answer.ends_with(&[0, 0, code, effect]));
            assert_eq!(decode_done(answer), Some(done));
        }
    }
}
