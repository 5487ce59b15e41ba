//! The [notices](crate::Message::Notice) of an op: one for each key that it has changed, between
//! one for the key's creation and one for its removal.

use std::collections::BTreeSet;

use crate::base::deadline::Deadline;
use crate::base::kind::Kind;
use crate::base::ranks::End;
use crate::base::space::Space;
use crate::keyspace::applying::Applying;
use crate::keyspace::store::Store;
use crate::op::Op;
use crate::op::collection::CollectionOp;
use crate::op::effects::Effect;
use crate::outcome::Outcome;
use crate::types::hash::op::HashOp;
use crate::types::list::op::ListOp;
use crate::types::parking::ParkOp;
use crate::types::set::SetOperator;
use crate::types::set::op::SetOp;
use crate::types::sorted_set::{SortedRange, SortedSetOp};
use crate::types::stream::{GroupOp, StreamOp, StreamRef};

type Names = &'static [&'static str];

/// The names of notices that say themselves that the key is gone.
const REMOVALS: [&str; 4] = ["del", "evicted", "rename_from", "move_from"];

impl Applying<'_> {
    /// Runs an op that no other one wraps, and sends its notices.
    pub(super) fn run_with_notices(&mut self, op: &Op<'_>) -> Outcome {
        // The stored version: the one that is seen can stay the same if an expired field is set.
        let look = |store: &Store, space, key: &[u8]| {
            let pair = store.tree_of(space)?.get(key).filter(|pair| !pair.is_expired(store.clock_ms()))?;
            Some((pair.version, StreamRef::of(Some(pair)).map(StreamRef::len)))
        };
        let mut keys = Vec::new();
        op.for_each_effect(&mut |effect| match effect {
            Effect::Key(space, key, _) if space != Space::SYSTEM => {
                keys.push((keys.len(), space, key, look(self.store, space, key)));
            }
            _ => {}
        });
        let outcome = self.run(op);
        let inner = if let Op::InSpace { op, .. } = op { op } else { op };
        let is_copy = matches!(inner, Op::Copy { .. } | Op::CopyToSpace { .. });
        // The target of a copy is new even if it replaces a key, and is told of first.
        if let (true, Some(&(_, space, key, before))) = (is_copy, keys.first())
            && before != look(self.store, space, key)
        {
            self.store.send_notice(space, key, "new");
        }
        if is_copy || matches!(inner, Op::Collection { op: CollectionOp::List(ListOp::Move { .. }), .. }) {
            keys.reverse();
        }
        let mut removed = BTreeSet::new();
        for (position, space, key, before) in keys {
            let after = look(self.store, space, key);
            if before == after || after.is_none() && !removed.insert((space, key)) {
                continue;
            }
            let lengths = [before, after].map(|seen| seen.and_then(|(_, len)| len.ok()).unwrap_or(0));
            let names = match inner {
                Op::Collection { op, .. } => of_collection(op, position, &outcome, after.is_some(), lengths),
                op => of_op(op, position, after.is_some()),
            };
            let is_emptied = after.is_none() && !names.iter().any(|name| REMOVALS.contains(name));
            let created = (before.is_none() && !is_copy).then_some("new");
            created
                .into_iter()
                .chain(names.iter().copied())
                .chain(is_emptied.then_some("del"))
                .for_each(|name| self.store.send_notice(space, key, name));
        }
        outcome
    }
}

/// `position` is that of the key among the op's effects.
fn of_op(op: &Op<'_>, position: usize, is_present: bool) -> Names {
    match op {
        Op::Copy { remove_source: true, .. } => [&["rename_to"], &["rename_from"]][position],
        Op::CopyToSpace { remove_source: true, .. } => [&["move_to"], &["move_from"]][position],
        Op::Evict { .. } => &["evicted"],
        _ if !is_present => &[],
        Op::Copy { .. } | Op::CopyToSpace { .. } => &["copy_to"],
        Op::Put { deadline, .. } | Op::PutManyUntil { deadline, .. } => match deadline {
            Deadline::At(_) | Deadline::In(_) => &["set", "expire"],
            Deadline::None | Deadline::Keep => &["set"],
        },
        Op::PutMany { .. } | Op::CombineBits { .. } => &["set"],
        Op::Increment { .. } => &["incrby"],
        Op::IncrementDecimal { .. } => &["incrbyfloat"],
        Op::Append { .. } => &["append"],
        Op::SetRange { .. } => &["setrange"],
        Op::ChangeBits { .. } => &["setbit"],
        Op::SetDeadline { deadline: None, .. } => &["persist"],
        Op::SetDeadline { .. } | Op::ExpireIn { .. } => &["expire"],
        _ => &[],
    }
}

/// `lengths` are those of a stream, before and after the op.
fn of_collection(
    op: &CollectionOp<'_>,
    position: usize,
    outcome: &Outcome,
    is_present: bool,
    lengths: [u64; 2],
) -> Names {
    match op {
        CollectionOp::Hash(op) => match op {
            HashOp::Set { .. } => &["hset"],
            HashOp::Remove { .. } => &["hdel"],
            HashOp::Increment { .. } => &["hincrby"],
            HashOp::IncrementDecimal { .. } => &["hincrbyfloat"],
            HashOp::Expire { deadline: Deadline::None, .. } => &["hpersist"],
            HashOp::Expire { .. } if matches!(outcome, Outcome::Integers(codes) if codes.contains(&Some(2))) => {
                &["hdel"]
            }
            HashOp::Expire { .. } => &["hexpire"],
        },
        CollectionOp::List(op) => match *op {
            ListOp::Push { end, .. } => pushed(end),
            ListOp::Pop { end, .. } => popped(Kind::List, end),
            ListOp::Move { from, to, .. } => [popped(Kind::List, from), pushed(to)][position],
            ListOp::Replace { .. } => &["lset"],
            ListOp::Insert { .. } => &["linsert"],
            ListOp::Remove { .. } => &["lrem"],
            ListOp::Trim { .. } => &["ltrim"],
        },
        CollectionOp::Set(op) => match op {
            SetOp::Add { .. } => &["sadd"],
            SetOp::Remove { .. } => &["srem"],
            SetOp::Pop { .. } => &["spop"],
            SetOp::Move { .. } => [&["srem"], &["sadd"]][position],
            SetOp::Combine { .. } if !is_present => &[],
            SetOp::Combine { operator: SetOperator::Union, .. } => &["sunionstore"],
            SetOp::Combine { operator: SetOperator::Intersection, .. } => &["sinterstore"],
            SetOp::Combine { operator: SetOperator::Difference, .. } => &["sdiffstore"],
        },
        CollectionOp::SortedSet(op) => of_sorted_set(op, is_present),
        CollectionOp::Stream { op, .. } => match op {
            StreamOp::Add { .. } if lengths[1] <= lengths[0] => &["xadd", "xtrim"],
            StreamOp::Add { .. } => &["xadd"],
            StreamOp::Trim(_) => &["xtrim"],
            StreamOp::Remove { .. } => &["xdel"],
            StreamOp::SetLast { .. } => &["xsetid"],
            StreamOp::Group { op, .. } => match op {
                GroupOp::Create { .. } => &["xgroup-create"],
                GroupOp::Seek { .. } => &["xgroup-setid"],
                GroupOp::Destroy => &["xgroup-destroy"],
                GroupOp::AddConsumer { .. } => &["xgroup-createconsumer"],
                GroupOp::RemoveConsumer { .. } => &["xgroup-delconsumer"],
                GroupOp::Read { .. }
                | GroupOp::Acknowledge { .. }
                | GroupOp::Claim { .. }
                | GroupOp::ClaimIdle { .. }
                | GroupOp::Restore { .. } => &[],
            },
        },
        CollectionOp::Park(ParkOp::Pop { kind, end, .. }) => popped(*kind, *end),
        CollectionOp::Park(ParkOp::Return { .. }) => &[],
    }
}

fn of_sorted_set(op: &SortedSetOp<'_>, is_present: bool) -> Names {
    match op {
        SortedSetOp::Add { .. } => &["zadd"],
        SortedSetOp::Increment { .. } => &["zincr"],
        SortedSetOp::Remove { .. } => &["zrem"],
        SortedSetOp::RemoveRange(SortedRange::Indexes(..)) => &["zremrangebyrank"],
        SortedSetOp::RemoveRange(SortedRange::Scores(..)) => &["zremrangebyscore"],
        SortedSetOp::RemoveRange(SortedRange::Members(..)) => &["zremrangebylex"],
        SortedSetOp::Pop { end, .. } => popped(Kind::SortedSet, *end),
        SortedSetOp::Combine(_) | SortedSetOp::Select { .. } if !is_present => &[],
        SortedSetOp::Select { .. } => &["zrangestore"],
        SortedSetOp::Combine(combination) => match combination.operator {
            SetOperator::Union => &["zunionstore"],
            SetOperator::Intersection => &["zinterstore"],
            SetOperator::Difference => &["zdiffstore"],
        },
    }
}

fn pushed(end: End) -> Names {
    if end == End::Front { &["lpush"] } else { &["rpush"] }
}

fn popped(kind: Kind, end: End) -> Names {
    match (kind, end) {
        (Kind::List, End::Front) => &["lpop"],
        (Kind::List, End::Back) => &["rpop"],
        (_, End::Front) => &["zpopmin"],
        (_, End::Back) => &["zpopmax"],
    }
}
