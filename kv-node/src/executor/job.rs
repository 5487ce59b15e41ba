//! Runs the requests of a job on the copy of the state.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::FutureExt;
use kv_store::Outcome;
use tokio::runtime::Handle;

use super::draft::{Draft, Excess};
use super::unit::Unit;
use crate::auth::users::Users;
use crate::command::{self, Action, CountedView};
use crate::node::access::login::Login;
use crate::node::client::Client;
use crate::node::jobs::{Item, Job, Work, script_of};
use crate::node::{Node, errors};
use crate::resp::Frame;
use crate::script::{Call, Engine, Host};
use crate::spec::{CommandError, Request};

/// After waiting this long for other nodes, a job does without them, because all other jobs wait
/// too.
const WAIT_TIME_MAX: Duration = Duration::from_millis(500);

/// What jobs share while the thread lives.
pub(super) struct Runner {
    engine: Engine,
}

/// A job has met a limit, or its script was stopped. None of its writes may count, and this is
/// its reply.
pub(super) struct Discarded(pub(super) Frame);

impl Runner {
    pub(super) fn new(engine: Engine) -> Runner {
        Runner { engine }
    }

    /// Runs a job, and returns its reply.
    pub(super) fn run(
        &mut self,
        node: &Arc<Node>,
        users: &Arc<Users>,
        draft: &mut Draft,
        job: &Job,
    ) -> Result<Frame, Discarded> {
        let watched = &job.work.watched;
        watched.iter().for_each(|one| draft.read(one.space, one.key.clone()));
        if !watched.iter().all(|one| one.has_version_in(draft.state())) {
            return Ok(Frame::NullArray);
        }
        let login = Login::known(job.user.clone(), job.user_since);
        let mut client = Client::in_name_of(login, Arc::clone(users), Arc::clone(node));
        if client.is_locked {
            return Ok(CommandError::NoPassword.into_frame());
        }
        client.protocol = job.protocol;
        match self.run_work(&mut client, draft, &job.work) {
            Ok(replies) if job.work.is_transaction => Ok(Frame::Array(replies)),
            Ok(mut replies) => Ok(replies.remove(0)),
            Err(error) => Err(Discarded(if job.work.is_transaction { errors::aborted(error) } else { error })),
        }
    }

    /// Returns a reply for each item, or the error for which all of them are discarded.
    fn run_work(&mut self, client: &mut Client, draft: &mut Draft, work: &Work) -> Result<Vec<Frame>, Frame> {
        let mut unit = Unit::begin(draft, work.is_transaction);
        let mut replies = Vec::with_capacity(work.items.len());
        for item in &work.items {
            let request = match item {
                Item::Reply(reply) => {
                    replies.push(Frame::Encoded(reply.clone()));
                    continue;
                }
                Item::Database(space) => {
                    client.database = *space;
                    continue;
                }
                Item::Request(request) => request,
            };
            let reply = match command::with_loaded_script(unit.draft.state(), request) {
                None => self.run_request(client, &mut unit, request)?,
                Some(Ok(request)) => self.run_request(client, &mut unit, &request)?,
                Some(Err(unknown)) => unknown,
            };
            unit.draft.hold(reply.size_bytes());
            match unit.draft.excess() {
                None => replies.push(reply),
                Some(Excess::Written) => return Err(Frame::error("ERR its writes exceed the size limit")),
                Some(Excess::Held) => return Err(Frame::error("ERR its keys and replies use too much memory")),
            }
        }
        unit.end().map(|()| replies)
    }

    fn run_request(&mut self, client: &mut Client, unit: &mut Unit<'_>, request: &[Bytes]) -> Result<Frame, Frame> {
        let request = client.node.catalog.resolve(request);
        match script_of(request.args) {
            Some(script) => self.run_script(client, unit, request, &script),
            None => match call(client, unit.draft, request) {
                Ok(reply) => Ok(reply.unwrap_or_else(command::not_allowed)),
                Err(Limit(error)) => unit.meet_limit(error),
            },
        }
    }

    fn run_script(
        &mut self,
        client: &mut Client,
        unit: &mut Unit<'_>,
        request: Request<'_>,
        script: &Call<'_>,
    ) -> Result<Frame, Frame> {
        if let Err(error) = command::check_rights_to_script(client, request) {
            return Ok(error.into_frame());
        }
        unit.begin_script(script.options());
        let database = client.database;
        let mut host = ScriptHost { client, unit, limit: None };
        let reply = self.engine.run(script, &mut host);
        // A script selects a database only for itself.
        host.client.database = database;
        host.unit.end_script();
        host.limit.map_or(reply, Err)
    }
}

/// Runs the commands of a script, in the name of its client.
struct ScriptHost<'a, 'b> {
    client: &'a mut Client,
    unit: &'a mut Unit<'b>,
    /// The reply, if a limit has stopped the script.
    limit: Option<Frame>,
}

impl Host for ScriptHost<'_, '_> {
    fn call(&mut self, request: &[Bytes], is_read_only: bool) -> Result<Frame, &'static str> {
        let request = self.client.node.catalog.resolve(request);
        let checked = command::check_in_script(request, is_read_only).map_err(str::to_owned);
        if let Err(refusal) = checked.and_then(|()| command::check_rights_in_script(self.client, request)) {
            return Ok(Frame::error(refusal));
        }
        let reply = match call(self.client, self.unit.draft, request) {
            Ok(reply) => {
                self.unit.script_has_run(request);
                reply.unwrap_or(Frame::error(command::NOT_IN_SCRIPT))
            }
            Err(Limit(error)) => self.unit.meet_limit(error).map_err(|error| {
                self.limit = Some(error);
                "ERR Script killed: it hit a limit"
            })?,
        };
        match self.unit.draft.excess() {
            None => Ok(reply),
            Some(Excess::Written) => Err("ERR Script killed: its writes exceed the size limit; nothing was written"),
            Some(Excess::Held) => {
                Err("ERR Script killed: its keys and replies use too much memory; nothing was written")
            }
        }
    }

    fn may_call(&self, request: &[Bytes]) -> Option<bool> {
        command::may_send(self.client, self.client.node.catalog.resolve(request))
    }
}

/// A limit of the server has refused a command, with this error.
struct Limit(Frame);

/// Runs a request on the copy of the state. `None` if it cannot be run there.
fn call(client: &mut Client, draft: &mut Draft, request: Request<'_>) -> Result<Option<Frame>, Limit> {
    let space = client.database;
    Ok(match command::try_dispatch(client, request) {
        Err(error) if error.is_limit() => return Err(Limit(error.into_frame())),
        Err(error) => Some(error.into_frame()),
        Ok(Action::Reply(frame)) => Some(frame),
        Ok(Action::Write { op, reply }) => match draft.apply(op, space, || request.keys()) {
            limit @ (Outcome::OutOfMemory | Outcome::TooLarge | Outcome::Invalid) => {
                return Err(Limit(errors::reply_to_write(limit)));
            }
            outcome => Some(reply(outcome)),
        },
        Ok(Action::Read(mut read)) => {
            match read.keys(request) {
                Some(keys) => keys.into_iter().for_each(|key| draft.read(read.space, key)),
                None => draft.read_all(read.space),
            }
            if let Some(preparation) = read.preparation.take().filter(|_| draft.waited < WAIT_TIME_MAX) {
                let started = Instant::now();
                Handle::current().block_on(preparation);
                draft.waited += started.elapsed();
            }
            Some(read.run(&CountedView::new(draft.state(), &client.node.counters.lookups)))
        }
        Ok(Action::Later(answer)) => answer.now_or_never(),
        Ok(Action::Execute(_) | Action::Watch | Action::Reset(_) | Action::Close(_) | Action::Abort) => None,
    })
}
