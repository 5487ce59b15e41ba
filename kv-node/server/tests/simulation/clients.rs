//! Clients that send random pipelines, and record what they get.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use tracing::debug;

use crate::cells::CellCommand;
use crate::closings::{self, ClosedClient};
use crate::history::{Connection, Operation, Subscription};
use crate::network::within;
use crate::requests::{Command, Form, Key, Outcome, Request};
use crate::resp::{Closed, Socket, Value, words};
use crate::scene::{Phase, Route, Scene};
use crate::shards::moving_slot;
use crate::shards::refusals::Refusal;
use crate::system::now;

/// The longest pause between two pipelines.
const PAUSE_MAX: Duration = Duration::from_millis(80);
/// After this time without a reply, a direct client goes to another node.
const DIRECT_TIMEOUT: Duration = Duration::from_secs(5);
/// After this time, a node confirms a subscription or denies a request without a quorum.
const QUORUM_WAIT_MAX: Duration = Duration::from_secs(1);

/// Runs one client until the end of the run, over one connection after the other.
pub(crate) async fn run(scene: Arc<Scene>, number: usize) {
    let mut redirect = None;
    while scene.phase() == Phase::Faults {
        let draw_route = || if number.is_multiple_of(2) { scene.any_proxy_port() } else { scene.any_node() };
        let route = redirect.take().unwrap_or_else(draw_route);
        let mut client = Client::connect(&scene, &format!("client {number}"), route).await;
        if client.work().await.is_err() {
            debug!(client = client.name, "has lost its connection");
            if route.is_proxied() {
                let case = client.into_closing_case().await;
                scene.count(case.unwrap_or_else(|facts| panic!("the proxy has closed a client\n{facts}")));
            }
        } else if client.redirect.is_some() {
            redirect = client.redirect;
            continue;
        }
        sleep(within(PAUSE_MAX)).await;
    }
}

fn draw_read() -> Command {
    match fastrand::u8(..3) {
        0 => Command::Cell(CellCommand::draw_read()),
        _ => Command::Get(fastrand::choice(Key::ALL).expect("there are keys")),
    }
}

pub(crate) struct Client {
    scene: Arc<Scene>,
    route: Route,
    name: String,
    /// Its place in the history.
    connection: usize,
    socket: Socket,
    has_resp3: bool,
    accepts_stale: bool,
    is_watching: bool,
    has_request_under_way: bool,
    /// Whether a write has got `UNKNOWN`, and no read or write has been answered since.
    is_unsettled: bool,
    subscription: Option<usize>,
    /// The values that it trusts, if it tracks keys.
    cache: Option<BTreeMap<Key, String>>,
    /// Where its last pipeline was told that the moving slot is.
    redirect: Option<Route>,
}

impl Client {
    pub(crate) async fn connect(scene: &Arc<Scene>, name: &str, route: Route) -> Client {
        let (connection, name) = {
            let connections = &mut scene.history.lock().connections;
            let name = format!("{name}/{} at {route:?}", connections.len());
            let is_proxied = route.is_proxied();
            connections.push(Connection { name: name.clone(), is_proxied, ..Connection::default() });
            (connections.len() - 1, name)
        };
        Client {
            socket: scene.connect(route, &name),
            scene: Arc::clone(scene),
            route,
            name,
            connection,
            has_resp3: false,
            accepts_stale: false,
            is_watching: false,
            has_request_under_way: false,
            is_unsettled: false,
            subscription: None,
            cache: None,
            redirect: None,
        }
    }

    async fn work(&mut self) -> Result<(), Closed> {
        self.log_in().await?;
        while self.scene.phase() == Phase::Faults {
            self.scene.disturb_soon();
            match self.subscription {
                Some(number) if fastrand::u8(..8) == 0 => self.publish_and_leave(number).await?,
                _ => {
                    let pipeline = self.draw_pipeline();
                    self.exchange(pipeline).await?;
                }
            }
            // A cluster client keeps its connections, so some stay until the slot returns.
            self.redirect.take_if(|_| fastrand::u8(..4) == 0);
            if self.redirect.is_some() {
                return Ok(());
            }
            self.listen(within(PAUSE_MAX)).await?;
        }

        if let Some(number) = self.subscription {
            self.exchange(vec![Request::plain(Command::Unsubscribe(number))]).await?;
        }
        if self.cache.is_some() {
            self.scene.pass_last_read().await;
            self.hand_in_cache().await?;
        }
        Ok(())
    }

    /// Ends a subscription within a batch. That need not wait for the messages of other clients,
    /// but for those of the batch.
    async fn publish_and_leave(&mut self, subscription: usize) -> Result<(), Closed> {
        let token = self.scene.next_token();
        let script = Request { form: Form::Script, commands: vec![self.draw_write()] };
        let others = [Command::Publish(token), Command::Unsubscribe(subscription), Command::Get(Key::Plain)];
        let pipeline: Vec<_> = [script].into_iter().chain(others.map(Request::plain)).collect();
        let first = self.record(&pipeline);
        self.socket.send_whole(&self.parts_of(&pipeline));
        // The subscription is only complete up to the client's own message.
        let received = self.receive(first).await;

        let history = &mut *self.scene.history.lock();
        let is_published =
            matches!(history.connections[self.connection].operations[first + 1].outcome, Outcome::Replies(_));
        let Subscription { messages, is_complete } = &mut history.subscriptions[subscription];
        if std::mem::take(is_complete) && is_published {
            let has_it = messages.iter().any(|(got, _)| *got == token);
            assert!(has_it, "a subscriber has missed its own message\n{} has published {token}", self.name);
        }
        received.map(drop)
    }

    async fn log_in(&mut self) -> Result<(), Closed> {
        self.has_resp3 = fastrand::u8(..4) > 0;
        self.set(&format!("HELLO {} AUTH app secret", if self.has_resp3 { 3 } else { 2 })).await?;

        match fastrand::u8(..6) {
            0 => {
                self.accepts_stale = true;
                self.scene.history.lock().connections[self.connection].accepts_stale = true;
                self.set("READONLY").await
            }
            1 | 2 if self.has_resp3 => {
                self.cache = Some(BTreeMap::new());
                self.set("CLIENT TRACKING ON").await
            }
            _ => Ok(()),
        }
    }

    /// Sends a request that has no place in the history. A direct client leaves if it is refused.
    pub(crate) async fn set(&mut self, line: &str) -> Result<(), Closed> {
        self.socket.send(&[words(line)]).await;
        match self.next_reply().await? {
            Value::Error(error) if self.route.is_proxied() => panic!("the proxy has passed on an error\n{error}"),
            Value::Error(_) => Err(Closed),
            _ => Ok(()),
        }
    }

    fn draw_pipeline(&mut self) -> Vec<Request> {
        let mut pipeline: Vec<_> = (0..fastrand::usize(1..=5)).map(|_| self.draw_request()).collect();
        // The messages of different shards have no common order, so nobody subscribes there.
        if self.scene.layout.is_sharded() {
            pipeline.iter_mut().for_each(Request::keep_to_one_slot);
            return pipeline;
        }

        // The guarantees for messages need a client that waits for the confirmation.
        match self.subscription {
            None if self.has_resp3 && fastrand::u8(..3) == 0 => {
                let subscriptions = &mut self.scene.history.lock().subscriptions;
                self.subscription = Some(subscriptions.len());
                subscriptions.push(Subscription::default());
                if !self.is_watching && fastrand::bool() {
                    pipeline.clear();
                }
                pipeline.push(Request::plain(Command::Subscribe(subscriptions.len() - 1)));
            }
            Some(number) if fastrand::u8(..3) == 0 => pipeline.push(Request::plain(Command::Unsubscribe(number))),
            _ => {}
        }
        pipeline
    }

    fn draw_request(&mut self) -> Request {
        let several = |form| Request { form, commands: self.draw_commands() };
        match fastrand::u8(..20) {
            0..3 => Request::plain(draw_read()),
            3 => Request { form: Form::ReadOnlyScript, commands: vec![draw_read(), draw_read()] },
            4..8 => several(Form::Script),
            8..11 => {
                let transaction = several(Form::Transaction);
                self.is_watching = false;
                transaction
            }
            11 if !self.is_watching && !self.accepts_stale => {
                self.is_watching = true;
                Request::plain(Command::Watch { has_absent_key: fastrand::bool() })
            }
            12 => Request::plain(Command::Pop),
            13 => Request::plain(Command::BlockingPop),
            14 => Request::plain(Command::ReadGroup),
            15 if fastrand::u8(..4) == 0 => Request::plain(Command::Echo),
            _ => Request::plain(self.draw_write()),
        }
    }

    fn draw_write(&self) -> Command {
        let token = self.scene.next_token();
        match fastrand::u8(..16) {
            0 => Command::Push(token),
            1 => Command::AddEntry(token),
            2..6 => Command::Publish(token),
            6..10 => Command::Cell(CellCommand::draw_write(token)),
            _ => Command::Append(fastrand::choice(Key::ALL).expect("there are keys"), token),
        }
    }

    /// The commands of a script or transaction.
    fn draw_commands(&self) -> Vec<Command> {
        (0..fastrand::usize(1..=3))
            .map(|_| if fastrand::u8(..3) == 0 { draw_read() } else { self.draw_write() })
            .collect()
    }

    /// Sends a pipeline, and records its outcomes. Returns the last operation.
    pub(crate) async fn exchange(&mut self, pipeline: Vec<Request>) -> Result<Operation, Closed> {
        let first = self.record(&pipeline);
        self.socket.send(&self.parts_of(&pipeline)).await;
        self.receive(first).await
    }

    fn parts_of(&self, pipeline: &[Request]) -> Vec<Vec<String>> {
        pipeline.iter().flat_map(|request| request.parts(self.scene.layout)).collect()
    }

    /// Adds a pipeline to the history, and returns the place of its first operation.
    fn record(&self, pipeline: &[Request]) -> usize {
        debug!(client = self.name, ?pipeline, "sends");
        let unanswered = |request: &Request| Operation {
            request: request.clone(),
            outcome: Outcome::Unknown,
            sent_at: now(),
            done_by: Duration::MAX,
            is_at_leader: false,
        };
        self.with_operations(|operations| {
            operations.extend(pipeline.iter().map(unanswered));
            operations.len() - pipeline.len()
        })
    }

    /// Waits for the replies to the operations from this place on. Returns the last one.
    async fn receive(&mut self, first: usize) -> Result<Operation, Closed> {
        let mut operations = self.with_operations(|operations| operations[first..].to_vec());
        for (place, operation) in (first..).zip(&mut operations) {
            let mut replies = Vec::new();
            for _ in operation.request.parts(self.scene.layout) {
                replies.push(self.next_reply().await?);
            }

            operation.outcome = operation.request.outcome(replies);
            if operation.outcome != Outcome::Unknown {
                operation.done_by = now();
                operation.is_at_leader = self.scene.has_led_since(self.route, operation.sent_at);
            }
            debug!(client = self.name, "{operation}");
            self.note(operation);
            self.with_operations(|operations| operations[place] = operation.clone());
        }
        Ok(operations.pop().expect("a pipeline has a request"))
    }

    fn with_operations<T>(&self, change: impl FnOnce(&mut Vec<Operation>) -> T) -> T {
        change(&mut self.scene.history.lock().connections[self.connection].operations)
    }

    /// Does what a client does with a reply.
    fn note(&mut self, operation: &mut Operation) {
        // The next leader checks the commands of an open transaction again.
        if self.route == Route::Proxy
            && matches!(&operation.outcome, Outcome::Refused(error) if error.starts_with("EXECABORT"))
        {
            operation.outcome = Outcome::Denied;
        }
        let is_served = !matches!(operation.outcome, Outcome::Unknown | Outcome::Refused(_));
        let is_due_to_move = self.scene.layout.is_sharded() && self.note_refusal_of_shard(operation);
        assert!(
            is_served || is_due_to_move || !self.route.is_proxied(),
            "the proxy has passed on an error\n{}: {operation}",
            self.name
        );

        // These requests work without a quorum, and then promise less. Unlike reads and writes,
        // they also do not wait until an unknown write is settled.
        let command = operation.request.commands[0];
        let needs_no_quorum = operation.outcome == Outcome::Denied || command.needs_no_quorum();
        let is_exact = !self.is_unsettled && self.has_had_quorum_since(operation.sent_at);
        if operation.outcome == Outcome::Unknown {
            self.is_unsettled = true;
        } else if is_served && !needs_no_quorum && !self.accepts_stale {
            self.is_unsettled = false;
        }

        match (command, &operation.outcome) {
            (Command::Subscribe(_), _) if !is_served => self.subscription = None,
            (Command::Unsubscribe(number), _) if is_served => {
                self.scene.history.lock().subscriptions[number].is_complete = is_exact;
                self.subscription = None;
            }
            (Command::Get(key), Outcome::Replies(replies)) if operation.request.form == Form::Plain => {
                if let (Some(cache), Value::Text(value)) = (&mut self.cache, &replies[0]) {
                    // A real cache would not have asked again.
                    cache.entry(key).or_insert_with(|| value.clone());
                }
            }
            _ => {}
        }
        if is_served && needs_no_quorum && !is_exact {
            operation.outcome = Outcome::Unordered;
        }
    }

    /// Returns whether the operation has got an error that a move may cause on any route.
    fn note_refusal_of_shard(&mut self, operation: &Operation) -> bool {
        let Some(refusal) = Refusal::of(operation, self.route) else { return false };
        self.scene.count(refusal.name());
        if let Refusal::Moved { slot, to } = refusal
            && slot == moving_slot()
        {
            self.redirect = Some(to);
        }
        true
    }

    fn has_had_quorum_since(&self, since: Duration) -> bool {
        match self.route {
            Route::Proxy | Route::ShardPort(_) => true,
            Route::Node(node) => self.scene.has_had_leader_since(node, since) && now() - since < QUORUM_WAIT_MAX,
        }
    }

    async fn next_reply(&mut self) -> Result<Value, Closed> {
        let patience = if self.route.is_proxied() { Duration::MAX } else { DIRECT_TIMEOUT };
        self.has_request_under_way = true;
        loop {
            let value = timeout(patience, self.socket.next()).await.map_err(|_| Closed)??;
            if let Some(reply) = self.take_message(value) {
                self.has_request_under_way = false;
                return Ok(reply);
            }
        }
    }

    /// Takes messages for a time.
    async fn listen(&mut self, time: Duration) -> Result<(), Closed> {
        let listening = async {
            loop {
                let value = self.socket.next().await?;
                assert_eq!(self.take_message(value), None, "a reply without a request");
            }
        };
        timeout(time, listening).await.unwrap_or(Ok(()))
    }

    /// Handles a message or an invalidation, and returns anything else.
    fn take_message(&mut self, value: Value) -> Option<Value> {
        let Value::Push(_) = value else { return Some(value) };
        debug!(client = self.name, ?value, "gets");
        match value.texts()[..] {
            ["message", "news", token] => {
                let number = self.subscription.expect("a message without a subscription");
                self.scene.history.lock().subscriptions[number].messages.push((token.parse().expect("a token"), now()));
            }
            ["invalidate", ref names @ ..] => {
                let cache = self.cache.as_mut().expect("an invalidation without tracking");
                cache.retain(|key, _| !names.is_empty() && !names.contains(&&*self.scene.layout.tagged(key.name())));
            }
            _ => return Some(value),
        }
        None
    }

    /// Records the cache once this node has applied all writes, and has sent their invalidations.
    async fn hand_in_cache(&mut self) -> Result<(), Closed> {
        // The shard may no longer have the slot of the keys.
        self.set(if self.scene.layout.is_sharded() { "DBSIZE" } else { "EXISTS free:absent" }).await?;
        self.listen(Duration::from_millis(100)).await?;
        let cached = self.cache.take().into_iter().flatten().map(|(key, value)| (self.connection, key, value));
        self.scene.history.lock().cached.extend(cached);
        Ok(())
    }

    /// The [case](closings::case_of) in which the proxy has closed it.
    pub(crate) async fn into_closing_case(self) -> Result<&'static str, String> {
        let Client { scene, route, connection, has_request_under_way, socket, .. } = self;
        let closing = socket.into_closing().await;
        closings::case_of(&scene, &ClosedClient { route, connection, has_request_under_way, closing })
    }
}
