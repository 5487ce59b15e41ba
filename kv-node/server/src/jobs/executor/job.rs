//! Runs the requests of a job on the copy of the state.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use kv_node_lua::{Call, Callee, Engine, Host};
use kv_node_resp::{Code, Effect, Frame, FrameExt, Protocol, Refusal};
use kv_store::Space;

use super::draft::{Draft, Excess};
use super::scope::{Limit, OnDraft};
use super::unit::Unit;
use crate::command::spec::{CommandError, Flags, Request};
use crate::command::{self, Action, Libraries, Scope, slots};
use crate::jobs::trace::Trace;
use crate::jobs::{Address, Item, Job, PendingLines, Work, keys_count, script_of};
use crate::memory::headroom::OUT_OF_MEMORY;
use crate::monitor::audit::{AuditLine, Caller, Outcome, Via};
use crate::node::Node;
use crate::node::client::Client;
use crate::replication::errors;
use crate::users::login::Login;
use crate::users::rules::Rules;

/// Most lines of the audit log that wait for the end of a job. Further ones are written at once.
const AUDITED_COUNT_MAX: usize = 1024;

/// What jobs share while the thread lives.
pub(super) struct Runner {
    engine: Engine,
}

/// A job has met a limit, or its script was stopped. None of its writes may count.
pub(super) struct Discarded {
    pub(super) reply: Frame,
    /// Whether its script was stopped, as by `SCRIPT KILL`.
    pub(super) is_stopped: bool,
}

impl Runner {
    pub(super) fn new(engine: Engine) -> Runner {
        Runner { engine }
    }

    /// A job that has run does not count. The variables of a library must not remember it.
    pub(super) fn forget(&mut self) {
        self.engine.reset_libraries();
    }

    /// Runs a job. Returns the draft after it, and its reply.
    pub(super) fn run(
        &mut self,
        node: &Arc<Node>,
        users: &Arc<Rules>,
        mut draft: Draft,
        job: &Job,
    ) -> Result<(Draft, Frame), Discarded> {
        job.work.origin.keep(Vec::new());
        // The client's node sends it again, or to another shard.
        let moving = || Discarded { reply: Frame::Refused(errors::MOVING), is_stopped: false };
        slots::check_work(node, None, users, &job.work).map_err(|_| moving())?;
        draft.traces_reads = job.work.trace == Trace::ReadsAndWrites;
        let watched = &job.work.watched;
        watched.iter().for_each(|one| draft.read(one.space, one.key.clone()));
        if !watched.iter().all(|one| one.has_version_in(draft.state())) {
            return Ok((draft, Frame::NullArray));
        }
        let login = Login::known(job.user.clone(), job.user_since);
        let mut client = Client::in_name_of(login, Arc::clone(users), Arc::clone(node));
        if client.needs_auth {
            return Ok((draft, CommandError::NoPassword.into_frame()));
        }
        client.protocol = job.protocol;
        self.engine.set_time_max(node.replication.script_time_max_in(draft.state()));
        let unit = Unit::begin(draft, job.work.is_transaction);
        let running = Rc::new(RefCell::new(Running {
            client,
            unit,
            limit: None,
            refusal: None,
            has_met_paused_slot: false,
            is_stopped: false,
            address: job.work.origin.address.clone(),
            audited: Vec::new(),
        }));
        let replies = self.run_work(node, &running, &job.work);
        let Running { unit, has_met_paused_slot, is_stopped, mut audited, .. } =
            Rc::into_inner(running).expect("the engine keeps no host").into_inner();
        if has_met_paused_slot {
            self.forget();
            audited.into_iter().for_each(|(line, _)| line.cancel());
            return Err(moving());
        }

        let ended = replies.and_then(|replies| Ok((unit.end()?, replies)));
        if ended.is_err() {
            audited.iter_mut().for_each(|(_, outcome)| *outcome = Outcome::Aborted);
        }
        job.work.origin.keep(audited);
        match ended {
            Ok((draft, replies)) if job.work.is_transaction => Ok((draft, Frame::Array(replies))),
            Ok((draft, mut replies)) => Ok((draft, replies.remove(0))),
            Err(error) => {
                self.forget();
                let reply = if job.work.is_transaction { errors::aborted(error) } else { error };
                Err(Discarded { reply, is_stopped })
            }
        }
    }

    /// Returns a reply for each item, or the error for which all of them are discarded.
    fn run_work(&mut self, node: &Node, running: &Rc<RefCell<Running>>, work: &Work) -> Result<Vec<Frame>, Frame> {
        let mut replies = Vec::with_capacity(work.items.len());
        for item in &work.items {
            let request = match item {
                Item::Reply(reply) => {
                    replies.push(Frame::Encoded(reply.clone()));
                    continue;
                }
                Item::Database(space) => {
                    running.borrow_mut().client.database = *space;
                    continue;
                }
                Item::ParkAs(name) => {
                    running.borrow_mut().client.parks_as = Some(name.clone());
                    continue;
                }
                Item::Request(request) => request,
            };
            let loaded = command::with_loaded_script(running.borrow().unit.draft.state(), request);
            let waited_before = running.borrow().unit.draft.waited;
            let mut stopwatch = node.slow.stopwatch();
            let reply = match loaded {
                None => self.run_request(running, request),
                Some(Ok(request)) => self.run_request(running, &request),
                Some(Err(unknown)) => Ok(unknown),
            };

            // A script that was stopped is the slowest of all, so this precedes its error.
            let draft = &mut running.borrow_mut().unit.draft;
            let took = stopwatch.lap().saturating_sub(draft.waited - waited_before);
            if node.slow.is_slow(took) {
                node.slow.log(took, node.catalog.resolve(request), || work.origin.address.with_name());
            }
            let reply = reply?;
            draft.hold(reply.size_bytes());
            match draft.excess() {
                None => replies.push(reply),
                Some(Excess::Written) => return Err(Frame::error("ERR its writes exceed the size limit")),
                Some(Excess::Held) => return Err(Frame::error("ERR its keys and replies use too much memory")),
            }
        }
        Ok(replies)
    }

    fn run_request(&mut self, running: &Rc<RefCell<Running>>, request: &[Bytes]) -> Result<Frame, Frame> {
        let request = running.borrow().client.node.catalog.resolve(request);
        if let Some(script) = script_of(request.args) {
            let permitted = command::check_permissions_to_script(&running.borrow().client, request);
            return permitted.map_or_else(|error| Ok(error.into_frame()), |()| self.run_script(running, &script));
        }
        if request
            .command
            .is_some_and(|command| matches!(command.name, "fcall" | "fcall_ro") && command.accepts(request.args.len()))
        {
            return self.run_function(running, request);
        }
        let running = &mut *running.borrow_mut();
        // The client's node has seen this request, and tracks its keys itself.
        let traces_reads = std::mem::take(&mut running.unit.draft.traces_reads);
        let result = running.run(request);
        running.unit.draft.traces_reads = traces_reads;
        match result {
            Ok(reply) => {
                running.unit.command_has_run(request);
                Ok(reply.unwrap_or_else(command::not_allowed))
            }
            Err(Limit(error)) => running.unit.meet_limit(error),
        }
    }

    fn run_function(&mut self, running: &Rc<RefCell<Running>>, request: Request<'_>) -> Result<Frame, Frame> {
        let (node, function) = {
            let Running { client, unit, .. } = &mut *running.borrow_mut();
            if let Err(error) = command::check_permissions(client, request) {
                return Ok(error.into_frame());
            }
            let Some(function) = Libraries::of(unit.draft.state()).find(&request.args[1]) else {
                unit.draft.read_all(Space::SYSTEM);
                return Ok(Frame::error("ERR Function not found"));
            };
            unit.draft.read(Space::SYSTEM, function.key.clone());
            (Arc::clone(&client.node), function)
        };
        let (keys, arguments) = match keys_count(request.args) {
            Ok(count) => request.args[3..].split_at(count),
            Err(CommandError::NotAnInteger) => return Ok(Frame::error("ERR Bad number of keys provided")),
            Err(error) => return Ok(error.into_frame()),
        };
        let is_read_only = request.has_flag(Flags::READONLY);
        let callee = Callee { declaration: &function.declaration, library: &function.key, version: function.version };
        let call = Call { text: &function.source, keys, arguments, is_read_only, function: Some(callee) };
        *node.process.function.lock() = Some((request.args.to_vec(), Instant::now()));
        let reply = self.run_script(running, &call);
        *node.process.function.lock() = None;
        reply
    }

    fn run_script(&mut self, running: &Rc<RefCell<Running>>, script: &Call<'_>) -> Result<Frame, Frame> {
        let database = {
            let Running { client, unit, .. } = &mut *running.borrow_mut();
            unit.begin_script(script.options());
            client.in_script = true;
            client.database
        };
        let reply = self.engine.run(script, Rc::<RefCell<Running>>::clone(running));
        let Running { client, unit, limit, refusal, is_stopped, .. } = &mut *running.borrow_mut();
        *is_stopped = reply.is_err() && limit.is_none();
        // A script selects a database only for itself.
        client.database = database;
        client.in_script = false;
        unit.end_script();

        let passed_on = refusal.take().and_then(|refusal| as_passed_on(&refusal, reply.as_ref().ok()?));
        limit.take().or(passed_on).map_or(reply, Err)
    }
}

/// Gives a script's reply the type of a refusal, if the script has failed with that very refusal.
/// Clients send it again then, so its writes must be discarded, and those behind it refused.
fn as_passed_on(refusal: &Refusal, reply: &Frame) -> Option<Frame> {
    if !matches!(reply, Frame::Error(text) if text.starts_with(&refusal.to_string())) {
        return None;
    }

    // This one can last for a whole move, so the job does not wait for its end.
    let code = if refusal.code == Code::SlotMoving { Code::TryAgain } else { refusal.code };
    Refusal::decode(code, Effect::NotApplied, &reply.to_bytes(Protocol::Resp2)).map(Frame::Refused)
}

/// A job while it runs. It runs the commands of its scripts, in the name of its client.
///
/// It borrows nothing, so that `redis.call` need not be made anew for each script. The results of
/// its commands go to Lua, so it keeps the ones that concern the whole job.
struct Running {
    client: Client,
    unit: Unit,
    /// The reply, if a limit has stopped the script.
    limit: Option<Frame>,
    /// The last retryable refusal that the script has got. Lua sees only its text.
    refusal: Option<Refusal>,
    /// Whether a command has used a key whose slot is being handed over.
    has_met_paused_slot: bool,
    /// Whether the engine has stopped a script, for another reason than the `limit`.
    is_stopped: bool,
    address: Address,
    /// The administrative commands that its scripts have called.
    audited: PendingLines,
}

impl Running {
    /// Runs a request on the copy of the state. `None` if it cannot be run there.
    fn run(&mut self, request: Request<'_>) -> Result<Option<Frame>, Limit> {
        // As at the memory limit, a script that has begun with a removal goes on.
        let adds_first = self.client.in_script && request.has_flag(Flags::DENYOOM) && !self.unit.draft.has_written();
        if adds_first && self.client.node.buffers.headroom.is_refusing() {
            return Err(Limit(Frame::error(OUT_OF_MEMORY.to_string())));
        }

        let space = self.client.database;
        let handled = command::dispatch(&mut self.client, request);
        self.unit.was_op = matches!(handled.action, Ok(Action::Write(_)));
        let scope = &mut OnDraft { node: &self.client.node, draft: &mut self.unit.draft, space, request };
        match handled.action {
            Ok(action) => action.run(scope, &self.client, request),
            Err(error) => {
                self.has_met_paused_slot |= matches!(error, CommandError::PausedSlot);
                scope.refuse(error)
            }
        }
    }
}

impl Host for Running {
    fn call(&mut self, request: &[Bytes], is_read_only: bool, protocol: Protocol) -> Result<Frame, &'static str> {
        let request = self.client.node.catalog.resolve(request);
        let checked = command::check_in_script(request, is_read_only).map_err(str::to_owned);
        if let Err(refusal) = checked.and_then(|()| command::check_permissions_in_script(&self.client, request)) {
            return Ok(Frame::error(refusal));
        }
        if self.client.node.monitors.has_any() {
            self.client.node.monitors.show(self.client.database, "lua", request);
        }
        let of_connection = std::mem::replace(&mut self.client.protocol, protocol);
        let result = self.run(request);
        self.client.protocol = of_connection;
        let caller = || Caller {
            user: self.client.login.user.clone(),
            address: self.address.text().map(str::to_owned),
            database: self.client.database,
            via: Via::Script,
        };
        if let Some(line) = AuditLine::of(request, caller) {
            let reply = result.as_ref().ok().and_then(Option::as_ref);
            let outcome = reply.map_or(Outcome::Error, Outcome::of);
            if self.audited.len() < AUDITED_COUNT_MAX {
                self.audited.push((line, outcome))
            } else {
                line.write(outcome)
            }
        }
        let reply = match result {
            Ok(reply) => {
                self.unit.script_has_run(request);
                let reply = reply.unwrap_or(Frame::error(command::NOT_IN_SCRIPT));
                request.command.into_iter().for_each(|command| self.client.node.count_nested(command.number, &reply));
                reply
            }
            Err(Limit(error)) => self.unit.meet_limit(error).map_err(|error| {
                self.limit = Some(error);
                "ERR Script killed: it hit a limit"
            })?,
        };

        if let Frame::Refused(refusal) = &reply
            && refusal.is_retryable()
        {
            self.refusal = Some(refusal.clone());
        }
        match self.unit.draft.excess() {
            None => Ok(reply),
            Some(Excess::Written) => Err("ERR Script killed: its writes exceed the size limit; nothing was written"),
            Some(Excess::Held) => {
                Err("ERR Script killed: its keys and replies use too much memory; nothing was written")
            }
        }
    }

    fn may_call(&self, request: &[Bytes]) -> Option<bool> {
        command::may_send(&self.client, self.client.node.catalog.resolve(request))
    }
}
