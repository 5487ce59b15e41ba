//! Finds out who is at an address. A greeting tells nothing but that, so anybody gets one.

use futures::future::join_all;

use crate::shards::calls::{Answer, CallResult, Failure, Greeting, Request, Standing, Verdict};
use crate::shards::host::{CALL_TIME_MAX, Expected, Host, Route, starting};
use crate::shards::ownership::{Card, Ownership, Stage};

/// The nodes that have answered at some addresses.
#[derive(Default)]
pub(super) struct Answers {
    pub(super) found: Vec<Found>,
    /// Present if a node has answered that is too old to say who it is. It may be any shard.
    refusal: Option<Failure>,
    /// Why the first of the silent addresses has not answered.
    pub(super) failure: Option<Failure>,
}

/// A Raft cluster that has answered.
pub(super) struct Found {
    pub(super) addresses: Vec<String>,
    pub(super) card: Card,
    pub(super) verdict: Option<Verdict>,
}

/// Greets all these addresses at once.
pub(super) async fn greet(host: &dyn Host, addresses: &[String]) -> Answers {
    greet_as(host, host.card(), addresses).await
}

/// Like [`greet`], but shows this card.
pub(super) async fn greet_as(host: &dyn Host, card: Option<Card>, addresses: &[String]) -> Answers {
    let mut answers = Answers::default();
    let Some(card) = card else { return answers };

    let greetings = join_all(addresses.iter().map(|address| host.greet(address, card.clone()))).await;
    for (address, greeting) in addresses.iter().zip(greetings) {
        match greeting {
            Ok(greeting) => {
                let Card { shard, raft, .. } = &greeting.card;
                let is_holder = |own: &Ownership| own.seat(*shard).is_some_and(|seat| seat.is_held_by(raft));
                if let Some(keys) = greeting.keys
                    && host.ownership().as_deref().is_some_and(is_holder)
                {
                    host.note_keys(*shard, raft, keys);
                }
                answers.add(address, greeting);
            }
            Err(refusal @ Failure::Refused(_)) => answers.refusal = Some(refusal),
            Err(failure) => drop(answers.failure.get_or_insert(failure)),
        }
    }
    answers
}

impl Answers {
    fn add(&mut self, address: &str, Greeting { card, verdict, .. }: Greeting) {
        let Some(known) = self.found.iter_mut().find(|known| known.card.raft == card.raft) else {
            return self.found.push(Found { addresses: vec![address.to_owned()], card, verdict });
        };
        known.addresses.push(address.to_owned());
        if progress(&card, verdict) > progress(&known.card, known.verdict) {
            (known.card, known.verdict) = (card, verdict);
        }
    }

    /// An error unless each node that has answered is among those that were found.
    pub(super) fn check_complete(&self) -> Result<(), Failure> {
        self.refusal.clone().map_or(Ok(()), Err)
    }

    pub(super) fn of_shard(&self, shard: u64) -> impl Iterator<Item = &Found> {
        self.found.iter().filter(move |found| found.card.shard == shard)
    }
}

/// Orders the greetings of one shard's nodes. One that is loading or lagging shows less.
fn progress(card: &Card, verdict: Option<Verdict>) -> impl Ord + use<> {
    let given_generation = match verdict {
        Some(Verdict::Yours { generation }) => generation,
        _ => 0,
    };
    (given_generation, verdict.is_some(), card.stage.is_live(), card.stage != Stage::Starting, card.store_level)
}

impl Found {
    pub(super) fn route(&self) -> Route<'_> {
        Route { shard: self.card.shard, addresses: self.addresses.clone(), expected: Expected::Raft(&self.card.raft) }
    }

    /// Its current state, which must still have the stage of its card. A card may be out of date.
    pub(super) async fn describe(&self, host: &dyn Host) -> Result<Standing, Failure> {
        let shard = self.card.shard;
        let answer = host.send(self.route(), Request::Describe.into(), CALL_TIME_MAX).await;
        let standing = answer.map_err(|failure| silent(shard, &failure))?.into_standing()?;
        if standing.ownership.stage(&self.card.raft) != self.card.stage {
            return Err(Failure::Busy(format!("shard {shard} is changing its stage")));
        }
        Ok(standing)
    }
}

pub(super) fn silent(shard: u64, failure: &Failure) -> Failure {
    Failure::Interrupted(format!("shard {shard} does not answer: {failure}"))
}

pub(in crate::shards) fn answer_greeting(host: &dyn Host, caller: &Card) -> CallResult {
    let card = host.card().ok_or_else(starting)?;
    let own = host.ownership().filter(|_| card.generation.is_some());
    let verdict = own.map(|own| match own.seat(caller.shard) {
        Some(seat) if seat.is_held_by(&caller.raft) => Verdict::Yours { generation: seat.generation },
        Some(seat) if seat.is_held() => Verdict::Taken,
        _ => Verdict::Free,
    });
    host.note_stranger(caller);
    if caller.stage == Stage::Member && !host.options().peers.contains_key(&caller.shard) {
        *host.memory().search.unlisted.lock() = Some(caller.clone());
    }
    let keys = matches!(verdict, Some(Verdict::Yours { .. })).then(|| host.keys_digest());
    Ok(Answer::Greeting(Box::new(Greeting { card, verdict, keys })).into())
}
