//! The `FT.*` commands on a divided shard, which [asks all shards](crate::shards::search).
//!
//! Definitions and aliases are among what shards have in [common](crate::shards::common): the
//! session takes the others' changes before a change of an index or alias, and spreads that
//! afterwards.

use std::sync::Arc;

use kv_node_resp::{Code, Effect, Frame};
use kv_node_search::{Definition, Parts, catalog as indexes};
use kv_node_util::blocking::block;
use kv_store::transactions::{Compare, Failure as OnFailure};
use kv_store::{Index, Op, Outcome, ReadView, Space};

use super::Finish;
use super::caller::{Caller, DELETES, READS};
use super::changes::{Change, Planner};
use crate::clients::watched::{unchanged, version_of};
use crate::command::Action;
use crate::command::spec::CommandError;
use crate::replication::errors;
use crate::shards::Shards;
use crate::shards::calls::{Failure, Inquiry};
use crate::shards::common::change::Change as SharedChange;
use crate::users::acl::Context;

const NOT_NESTED: &str = "ERR on a sharded cluster, a transaction or script cannot create or drop an index";
const NOT_NESTED_CHANGE: &str = "ERR on a sharded cluster, a transaction or script cannot change an index or an alias";

struct ErrorReply(Frame);

impl<E: Into<CommandError>> From<E> for ErrorReply {
    fn from(error: E) -> ErrorReply {
        ErrorReply(error.into().into_frame())
    }
}

fn wait(answer: impl Future<Output = Result<Frame, ErrorReply>> + Send + 'static) -> Result<Action, CommandError> {
    Action::wait(async move { Ok(answer.await.unwrap_or_else(|ErrorReply(reply)| reply)) })
}

/// The reply if shards have not answered, and nothing was changed.
fn refusal(failure: Failure, effect: Effect) -> ErrorReply {
    ErrorReply(match failure {
        Failure::Refused(text) => Frame::error(text),
        other => Frame::Refused(Code::TryAgain.because(other.to_string()).with(effect)),
    })
}

impl Caller {
    fn shards(&self) -> &Shards {
        self.node.shards.as_ref().expect("the caller is on a shard")
    }

    /// A state of this shard with every confirmed write. The caller gets its rules.
    async fn current(&mut self) -> Result<ReadView, ErrorReply> {
        let replication = &self.node.replication;
        replication.backend.barrier().await.map_err(|error| ErrorReply(errors::read_error(replication, error)))?;
        let state = replication.local_view();
        self.follow_rules(&state)?;
        Ok(state)
    }

    /// Replicates a change. Returns whether its conditions and the caller's rules have held.
    async fn store(&self, change: &Change, conditions: Vec<Compare<'_>>) -> Result<bool, ErrorReply> {
        let then = change.ops().map(|op| op.in_space(Space::SYSTEM)).collect();
        let op = Op::Transaction { conditions, then, otherwise: Vec::new(), failure: OnFailure::Undo }.encode()?.into();
        match self.node.replication.submit(vec![op], self.rules.version).await.remove(0).map_err(ErrorReply)? {
            Outcome::Transaction { held, .. } => Ok(held),
            Outcome::OtherRules => Ok(false),
            failure => Err(ErrorReply(errors::reply_to_write(failure))),
        }
    }

    fn check_top_level(&self) -> Result<(), CommandError> {
        match (self.context, self.command.name) {
            (Context::TopLevel, _) => Ok(()),
            (_, "ft.create" | "ft.dropindex") => Err(CommandError::other(NOT_NESTED)),
            _ => Err(CommandError::other(NOT_NESTED_CHANGE)),
        }
    }
}

pub(super) fn ask(mut caller: Caller, inquiry: Inquiry, finish: impl Finish) -> Result<Action, CommandError> {
    wait(async move {
        let (definition, limits) = {
            let state = caller.current().await?;
            (block(|| caller.definition(&state, READS))?, caller.node.indexes.limits(&state))
        };
        let answers = caller.shards().ask_all(inquiry, &definition, &caller.request[2..]).await;
        let answers = answers.map_err(|failure| refusal(failure, Effect::NotRead))?;
        let parts = Parts::new(definition, limits, answers.into_iter().map(|answer| answer.part).collect());
        let _turn = caller.node.threads.parses.acquire().await;
        Ok(block(|| finish(&caller, &parts))?)
    })
}

/// Makes the change of a request, and plans it again if one of its keys has changed meanwhile.
pub(super) fn change(mut caller: Caller, plan: Planner) -> Result<Action, CommandError> {
    caller.check_top_level()?;
    wait(async move {
        loop {
            let state = caller.current().await?;
            let change = block(|| plan(&caller, &state))?;
            let conditions = conditions_of(&change, &state);
            drop(state);

            if let Some(definition) = &change.definition {
                let room = caller.shards().ask_all(Inquiry::Room, definition, &[]).await;
                room.map_err(|failure| refusal(failure, Effect::NotWritten))?;
            }
            if caller.store(&change, conditions).await? {
                return Ok(Frame::OK);
            }
        }
    })
}

pub(super) fn drop_index(mut caller: Caller, deletes_documents: bool) -> Result<Action, CommandError> {
    caller.check_top_level()?;
    wait(async move {
        let state = caller.current().await?;
        let definition = block(|| caller.definition(&state, if deletes_documents { DELETES } else { READS }))?;
        let created = creation_of(&definition, &state);
        drop(state);
        if !deletes_documents {
            return remove(&mut caller, &definition, created).await;
        }
        // No error may make a client believe that nothing has happened.
        let partly = |reason: &str| {
            Frame::error(format!("ERR some documents may be deleted, and the index may still exist: {reason}"))
        };
        if let Err(failure) = caller.shards().delete_documents(&definition).await {
            return Ok(partly(&failure.to_string()));
        }

        // Without a turn, an `FT.ALTER` on another shard could bring the index back.
        let shards = Arc::clone(caller.node.shards.as_ref().expect("the caller is on a shard"));
        let removal = SharedChange::begin(shards.host()).await;
        if remove(&mut caller, &definition, created).await.is_err() {
            removal.cancel(shards.host()).await;
            return Ok(partly("it could not be dropped"));
        }
        Ok(match removal.finish(shards.host()).await {
            Ok(()) => Frame::OK,
            Err(unconfirmed) => Frame::error(format!("ERR {unconfirmed}")),
        })
    })
}

/// Removes an index with its aliases, unless another client has dropped it meanwhile. `created`
/// tells it from a later index of the same name.
async fn remove(caller: &mut Caller, definition: &Definition, created: Option<Index>) -> Result<Frame, ErrorReply> {
    loop {
        let state = caller.current().await?;
        caller.check(definition.prefixes(), READS)?;
        if creation_of(definition, &state) != created {
            return Ok(Frame::OK);
        }

        let change = Change::removal(&state, definition.name());
        let conditions = conditions_of(&change, &state);
        drop(state);
        if caller.store(&change, conditions).await? {
            return Ok(Frame::OK);
        }
    }
}

fn creation_of(definition: &Definition, state: &ReadView) -> Option<Index> {
    Some(state.get_in(Space::SYSTEM, &indexes::key_of(definition.name()))?.created)
}

/// The conditions that the keys of a change are as in a state.
fn conditions_of<'a>(change: &'a Change, state: &ReadView) -> Vec<Compare<'a>> {
    change.keys().map(|key| unchanged(Space::SYSTEM, key, version_of(state, Space::SYSTEM, key))).collect()
}
