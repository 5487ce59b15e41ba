//! A backend of another program, which applies ops to a store of its own.

use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use kv_repl::marks::Mark;
use kv_repl::members::MembershipError;
use kv_repl::status::ReplicaStatus;
use kv_repl::types::{Incarnation, Member};
use kv_repl::{NodeId, ReadError, WriteError};
use kv_store::{Index, Outcome, ReadView, Store};
use parking_lot::Mutex;

use super::talk_to;
use crate::replication::backend::{Backend, Membership, wall_clock_ms};

const SCRIPT: &str = "EVAL \"return redis.call('hincrby', 'h', 'n', redis.call('get', 'a'))\" 0";

/// A store and its last entry. Its status has the first level, whatever the store has.
struct OwnBackend(Mutex<(Store, Index)>);

impl Backend for OwnBackend {
    fn submit(&self, ops: Vec<Bytes>) -> BoxFuture<'_, Vec<Result<Outcome, WriteError>>> {
        let (store, index) = &mut *self.0.lock();
        let apply = |op: &Bytes| {
            *index = index.next();
            Ok(store.apply(*index, wall_clock_ms(), op))
        };
        Box::pin(ready(ops.iter().map(apply).collect()))
    }

    fn barrier(&self) -> BoxFuture<'_, Result<Index, ReadError>> {
        Box::pin(ready(Ok(self.0.lock().1)))
    }

    fn read(&self, look: &mut dyn FnMut(&ReadView)) {
        let view = self.0.lock().0.view();
        look(&view);
    }

    fn fork(&self) -> Option<(Store, Index)> {
        let (store, index) = &*self.0.lock();
        Some((store.fork(), *index))
    }

    fn mark(&self) -> BoxFuture<'_, Result<Index, WriteError>> {
        Box::pin(ready(Err(WriteError::Stopped)))
    }

    fn marked(&self, _: Index) -> Option<Mark<Store>> {
        None
    }

    fn status(&self) -> ReplicaStatus {
        ReplicaStatus::initial(Member::new(NodeId::new(1), Incarnation::new(1)))
    }

    fn change_member(&self, _: NodeId, _: Membership) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(ready(Err(MembershipError::Stopped)))
    }
}

/// Returns a function that sends lines to a backend with this store, and returns the replies.
fn serve(store: Store) -> impl Fn(&str) -> String {
    let backend = Arc::new(OwnBackend(Mutex::new((store, Index::ZERO))));
    assert_eq!(backend.level(), 1);
    move |lines| talk_to(Arc::clone(&backend), format!("{lines}\r\n").as_bytes())
}

#[test]
fn a_store_at_the_newest_level_serves_whatever_its_backend_reports() {
    let mut store = Store::new([7; 32]);
    store.set_level(Store::LEVEL_MAX);
    let talk = serve(store);

    assert_eq!(talk("MULTI\r\nSET a 5 EX 100\r\nEXEC"), "+OK\r\n+QUEUED\r\n*1\r\n+OK\r\n");
    assert_eq!(talk(&format!("{SCRIPT}\r\nINCR a\r\n{SCRIPT}\r\nHGET h n")), ":5\r\n:6\r\n:11\r\n$2\r\n11\r\n");
}

#[test]
fn a_store_at_the_first_level_serves_what_it_knows_and_names_the_step_for_the_rest() {
    let talk = serve(Store::new([7; 32]));
    assert_eq!(talk("SET a 5\r\nGET a"), "+OK\r\n$1\r\n5\r\n");

    let two_writes = "EVAL \"redis.call('incr', 'a') return redis.call('incr', 'b')\" 0";
    for lines in ["HSET h n 1", "SET b 1 EX 100", "MULTI\r\nINCR a\r\nEXEC", SCRIPT, two_writes, "ACL SETUSER ada"] {
        let replies = talk(lines);
        assert!(replies.contains("Store::set_level; nothing was written"), "{lines}: {replies}");
    }
    assert_eq!(talk("GET a\r\nDBSIZE"), "$1\r\n5\r\n:1\r\n");
}
