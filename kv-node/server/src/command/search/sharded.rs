//! The `FT.*` commands on a divided shard, which [asks all shards](crate::shards::search).
//!
//! Definitions are among what shards have in [common](crate::shards::common): the session
//! takes the others' changes before `FT.CREATE` and `FT.DROPINDEX`, and spreads these afterwards.

use kv_node_resp::{Code, Effect, Frame};
use kv_node_search::{Definition, Parts, catalog as indexes};
use kv_node_util::blocking::block;
use kv_store::{Condition, Expiry, Failure as OnFailure, Op, Outcome, ReadView, Space, Version};

use super::caller::{Caller, DELETES, READS};
use super::{EXISTS, Finish};
use crate::auth::users::Context;
use crate::clients::watched::{unchanged, version_of};
use crate::command::Action;
use crate::replication::errors;
use crate::shards::Shards;
use crate::shards::calls::{Failure, Inquiry};
use crate::spec::CommandError;

const NOT_NESTED: &str = "ERR on a sharded cluster, a transaction or script cannot create or drop an index";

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

    /// Replicates an op under the caller's rules.
    async fn submit(&self, op: Op<'_>) -> Result<Outcome, ErrorReply> {
        let op = op.encode()?.into();
        self.node.replication.submit(vec![op], self.rules.version).await.remove(0).map_err(ErrorReply)
    }

    fn check_top_level(&self) -> Result<(), CommandError> {
        if self.context == Context::TopLevel { Ok(()) } else { Err(CommandError::other(NOT_NESTED)) }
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
        Ok(block(|| finish(&caller, &parts))?)
    })
}

pub(super) fn create(mut caller: Caller) -> Result<Action, CommandError> {
    caller.check_top_level()?;
    wait(async move {
        let key = indexes::key_of(caller.name());
        loop {
            let state = caller.current().await?;
            if state.get_in(Space::SYSTEM, &key).is_some() {
                return Err(CommandError::other(EXISTS).into());
            }
            let definition = block(|| caller.new_definition())?;
            let value = &block(|| indexes::encode(&state, &definition))?;
            drop(state);
            let room = caller.shards().ask_all(Inquiry::Room, &definition, &[]).await;
            room.map_err(|failure| refusal(failure, Effect::NotWritten))?;
            let condition = Condition::IfAbsent;
            let put = Op::Put { key: &key, value, condition, deadline: Expiry::None, want_previous: false };
            match caller.submit(put.in_space(Space::SYSTEM)).await? {
                Outcome::OtherRules | Outcome::NotDone => {}
                outcome => return Ok(errors::reply_to_write(outcome)),
            }
        }
    })
}

pub(super) fn drop_index(mut caller: Caller, deletes_documents: bool) -> Result<Action, CommandError> {
    caller.check_top_level()?;
    wait(async move {
        let key = indexes::key_of(caller.name());
        let state = caller.current().await?;
        let definition = block(|| caller.definition(&state, if deletes_documents { DELETES } else { READS }))?;
        let version = version_of(&state, Space::SYSTEM, &key);
        drop(state);
        if !deletes_documents {
            return remove(&mut caller, &definition, version).await;
        }
        // No error may make a client believe that nothing has happened.
        let partly = |reason: &str| {
            Frame::error(format!("ERR some documents may be deleted, and the index may still exist: {reason}"))
        };
        Ok(match caller.shards().delete_documents(&definition).await {
            Ok(()) => {
                remove(&mut caller, &definition, version).await.unwrap_or_else(|_| partly("it could not be dropped"))
            }
            Err(failure) => partly(&failure.to_string()),
        })
    })
}

/// Removes a definition, unless another client has dropped it meanwhile.
async fn remove(caller: &mut Caller, definition: &Definition, version: Version) -> Result<Frame, ErrorReply> {
    let key = &indexes::key_of(definition.name());
    loop {
        let conditions = vec![unchanged(Space::SYSTEM, key, version)];
        let then = vec![Op::Delete { keys: vec![key] }.in_space(Space::SYSTEM)];
        match caller
            .submit(Op::Transaction { conditions, then, otherwise: Vec::new(), failure: OnFailure::Undo })
            .await?
        {
            Outcome::OtherRules => {
                caller.current().await?;
                caller.check(definition.prefixes(), READS)?;
            }
            Outcome::Transaction { .. } => return Ok(Frame::OK),
            outcome => return Err(ErrorReply(errors::reply_to_write(outcome))),
        }
    }
}
