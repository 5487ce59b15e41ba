//! Random ops on hashes, lists, sets, sorted sets and JSON documents.

use std::sync::LazyLock;

use kv_store::collections::{Check, Codec};
use kv_store::unstable::json::{Binary, BinaryRef, JsonChange, JsonOp, Path, PathRef, Step};
use kv_store::values::hash::HashOp;
use kv_store::values::json::Number;
use kv_store::values::list::ListOp;
use kv_store::values::set::{SetOp, SetOperator};
use kv_store::values::sorted_set::{Aggregate, Combination, ScoreCondition, Selection, SortedRange, SortedSetOp};
use kv_store::values::{ParkOp, Requirement};
use kv_store::{DurableOptions, DurableStore, Kind, Op, Transaction};

use super::draw::{Draw, Text};

/// The first two have a value at each of the [`PATHS`] but the last, and the second one is large.
static DOCUMENTS: LazyLock<[Binary; 6]> = LazyLock::new(|| {
    let object = |count| format!(r#"{{"a":{:?},"n":1.5,"s":"text","t":true}}"#, Vec::from_iter(0..count));
    [&object(3)[..], &object(900), r#"{"n":null,"new":{}}"#, r#"[1,"x"]"#, "7", "null"]
        .map(|text| Binary::parse(text.as_bytes()).expect("valid JSON"))
});
static PATHS: LazyLock<Vec<Path>> = LazyLock::new(|| {
    let member = |name: &str| PathRef::ROOT.join(Step::Member(name.as_bytes()));
    let item = member("a").as_ref().join(Step::Item(-1));
    [PathRef::ROOT.into(), item].into_iter().chain(["a", "n", "s", "t", "new"].map(member)).collect()
});

/// Conditions on parts of documents. Only the handle of a store can make them.
static PART_CHECKS: LazyLock<Vec<Check>> = LazyLock::new(|| {
    let dir = tempfile::tempdir().expect("temporary directory");
    let (store, _) = DurableStore::open(dir.path(), DurableOptions::default()).expect("it opens");
    let mut checks = Vec::new();
    for document in ["a:json", "b:json", "a:hash"].map(|key| store.document(key)) {
        for part in [document.member("a").item(-1), document.member("n"), document.member("new")] {
            let part = part.with(Codec::<i64>::text());
            checks.extend([part.if_present(), part.if_absent(), part.if_value(&2)]);
            checks.extend([part.if_in_range(1..2), part.if_in_range(2..), part.if_in_range(..=2)]);
        }
    }
    store.close().expect("the disk works");
    checks.into_iter().map(|check| check.expect("within the limits")).collect()
});

impl Draw<'_> {
    fn fields(&mut self) -> Vec<(Text, Text)> {
        let names = self.names();
        let are_many = names.len() > 10;
        // With the fewest of many names, this is a long hash.
        if are_many && self.store.level() >= 8 && self.flag() {
            return names.into_iter().map(|name| (name, &[b'x'; 50][..])).collect();
        }
        names.into_iter().map(|name| (name, if are_many { name } else { self.value() })).collect()
    }

    pub(super) fn hash_op(&mut self) -> HashOp<'static> {
        let deadline = self.expiry();
        match self.rng.u8(..10) {
            0 => HashOp::Remove { fields: self.names() },
            1 => HashOp::Increment { field: self.name(), by: self.integer() },
            2 => HashOp::IncrementDecimal { field: self.name(), by: self.decimal() },
            3 | 4 => HashOp::Expire { fields: self.names(), deadline, condition: self.expiry_condition() },
            5 => HashOp::Take { fields: self.names() },
            6 => HashOp::GetUntil { fields: self.names(), deadline },
            7 => {
                let if_key_present = self.maybe(Self::flag);
                HashOp::SetUntil { fields: self.fields(), deadline, condition: self.presence(), if_key_present }
            }
            _ => HashOp::Set { fields: self.fields(), if_absent: self.one_in(4) },
        }
    }

    pub(super) fn list_op(&mut self) -> ListOp<'static> {
        let end = self.end();
        match self.rng.u8(..10) {
            0 => ListOp::Pop { end, count: self.count(), others: self.keys_of(Kind::List) },
            1 => ListOp::Move { from: end, target: self.key_of(Kind::List), to: self.end() },
            2 => ListOp::Replace { index: self.integer(), value: self.value() },
            3 => ListOp::Insert { side: end, pivot: self.name(), value: self.value() },
            4 => ListOp::Remove { from: end, count: self.count(), value: self.name() },
            5 => ListOp::Trim { first: self.integer(), last: self.integer() },
            _ => ListOp::Push { end, values: self.names(), if_present: self.one_in(4) },
        }
    }

    fn operator(&mut self) -> SetOperator {
        self.pick(&[SetOperator::Union, SetOperator::Intersection, SetOperator::Difference])
    }

    pub(super) fn set_op(&mut self) -> SetOp<'static> {
        match self.rng.u8(..7) {
            0 => SetOp::Remove { members: self.names() },
            1 => SetOp::Pop { count: self.count(), seed: self.rng.u64(..) },
            2 => SetOp::Move { target: self.key_of(Kind::Set), member: self.name() },
            3 => SetOp::Combine { operator: self.operator(), sources: self.keys_of(Kind::Set) },
            _ => SetOp::Add { members: self.names() },
        }
    }

    pub(super) fn sorted_set_op(&mut self) -> SortedSetOp<'static> {
        let condition =
            ScoreCondition { adds_none: self.one_in(5), lowers_none: self.flag(), raises_none: self.flag() };
        match self.rng.u8(..12) {
            0 => SortedSetOp::Increment { member: self.name(), by: self.score(), condition },
            1 => SortedSetOp::Remove { members: self.names() },
            2 => SortedSetOp::RemoveRange(self.range()),
            3 => SortedSetOp::Pop { end: self.end(), count: self.count(), others: self.keys_of(Kind::SortedSet) },
            4 => SortedSetOp::Combine(self.combination()),
            5 => SortedSetOp::Tally(self.combination()),
            6 => {
                let offset = self.rng.u64(..3);
                let selection =
                    Selection { range: self.range(), is_reversed: self.flag(), offset, count: self.count() };
                SortedSetOp::Select { source: self.key_of(Kind::SortedSet), selection: Box::new(selection) }
            }
            _ => {
                let members = self.names().into_iter().map(|name| (name, self.score())).collect();
                SortedSetOp::Add { members, condition }
            }
        }
    }

    fn range(&mut self) -> SortedRange<'static> {
        match self.rng.u8(..3) {
            0 => SortedRange::Indexes(self.integer(), self.integer()),
            1 => SortedRange::Scores(self.bound(Self::score), self.bound(Self::score)),
            _ => SortedRange::Members(self.bound(Self::name), self.bound(Self::name)),
        }
    }

    fn combination(&mut self) -> Combination<'static> {
        let source = |draw: &mut Self| {
            let kind = draw.pick(&[Kind::SortedSet, Kind::SortedSet, Kind::Set]);
            (draw.key_of(kind), draw.score())
        };
        let aggregate = self.pick(&[Aggregate::Sum, Aggregate::Min, Aggregate::Max]);
        Combination { operator: self.operator(), sources: self.few(source), aggregate }
    }

    pub(super) fn parking_op(&mut self) -> Op<'static> {
        let kind = self.pick(&[Kind::List, Kind::SortedSet]);
        let name = self.word(&["parked:1", "popped:2"]);
        let op = if self.flag() {
            ParkOp::Pop { name, kind, end: self.end(), count: self.count(), others: self.keys_of(kind) }
        } else {
            ParkOp::Return { name }
        };
        op.on(self.key_of(kind))
    }

    pub(super) fn requirement(&mut self) -> Op<'static> {
        if self.store.level() >= 8 && self.flag() {
            return self.part_requirement();
        }

        let kind = self.pick(&Kind::ALL);
        let key = self.key_of(kind);
        let name = self.name();
        let requirement = match kind {
            Kind::Hash if self.flag() => Requirement::Field { field: name, value: self.name() },
            Kind::SortedSet if self.flag() => {
                Requirement::Score { member: name, least: self.score(), greatest: self.score() }
            }
            Kind::Stream if self.flag() => {
                let created = self.store.get(key).map(|stored| stored.created).unwrap_or_default();
                Requirement::Deliveries { group: self.group(), id: self.id_in(key), count: self.count(), created }
            }
            _ => Requirement::Member { kind, name, is_present: self.flag() },
        };
        requirement.on(key)
    }

    fn part_requirement(&mut self) -> Op<'static> {
        let check = &PART_CHECKS[self.rng.usize(..PART_CHECKS.len())];
        let Op::Transaction { mut then, .. } = Transaction::new().only_if(check).to_op() else {
            panic!("the op of a transaction has another form");
        };
        then.pop().expect("the requirement")
    }

    fn document(&mut self) -> BinaryRef<'static> {
        DOCUMENTS[self.rng.usize(..DOCUMENTS.len())].as_ref()
    }

    fn path(&mut self) -> PathRef<'static> {
        PATHS[self.rng.usize(..PATHS.len())].as_ref()
    }

    pub(super) fn json_op(&mut self) -> JsonOp<'static> {
        match self.rng.u8(..8) {
            0 => {
                let value = DOCUMENTS[self.rng.usize(..2)].as_ref();
                JsonOp::At { path: PathRef::ROOT, change: JsonChange::Set { value, if_present: None } }
            }
            1 => {
                let others = self.keys_of(Kind::Json);
                let values = (0..=others.len()).map(|_| (self.path(), self.document())).collect();
                JsonOp::SetMany { others, values, are_powers: self.one_in(4) }
            }
            2 | 3 => JsonOp::AtEach { paths: self.few(Self::path), change: self.json_change() },
            _ => JsonOp::At { path: self.path(), change: self.json_change() },
        }
    }

    fn json_change(&mut self) -> JsonChange<'static> {
        let number = Number::of_double(self.score().get()).unwrap_or_else(|| self.integer().into());
        match self.rng.u8(..12) {
            0 => JsonChange::Set { value: self.document(), if_present: self.maybe(Self::flag) },
            1 => JsonChange::Extend(self.document()),
            2 => JsonChange::Merge(self.document()),
            3 => JsonChange::Remove,
            4 => JsonChange::Clear,
            5 => JsonChange::Toggle,
            6 => JsonChange::Add(number),
            7 => JsonChange::Multiply(number),
            8 => JsonChange::Append("é"),
            9 => JsonChange::Insert { index: self.maybe(Self::integer), items: self.document() },
            10 => JsonChange::Pop(self.integer()),
            _ => JsonChange::Trim { first: self.integer(), last: self.integer() },
        }
    }
}
