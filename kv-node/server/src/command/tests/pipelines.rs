//! How often a batch of mixed requests waits for the cluster, and what leaves it to run alone.

use std::sync::Arc;

use kv_repl::{ReadError, WriteError};

use super::{Connected, node, talk_to};
use crate::jobs::Passenger;
use crate::node::options::NodeOptions;
use crate::replication::backend::testing::TestBackend;

const INCREMENT: &str = "EVAL \"return redis.call('incr','n')\" 0";

struct Pipelines {
    backend: Arc<TestBackend>,
    client: Connected,
    other: Connected,
}

impl Pipelines {
    async fn start() -> Pipelines {
        let backend = Arc::new(TestBackend::new());
        let node = node(Arc::clone(&backend), NodeOptions::default());
        let mut client = Connected::to(&node, 1);
        // This proves the login, and starts the interpreter.
        client.check("EVAL return(1) 0", ":1\r\n").await;
        Pipelines { backend, client, other: Connected::to(&node, 2) }
    }

    /// Compares the replies to a pipeline. Returns the number of ops in each plain submit.
    async fn submits(&mut self, requests: &[&str], replies: &str) -> Vec<usize> {
        let before = self.backend.calls().len();
        self.client.check(&requests.join("\r\n"), &(replies.replace(' ', "\r\n") + "\r\n")).await;
        self.backend.calls().into_iter().skip(before).filter(|count| *count > 0).collect()
    }
}

#[tokio::test]
async fn plain_commands_and_transactions_travel_with_a_script() {
    let mut test = Pipelines::start().await;
    let requests = ["GET n", "INCR n", INCREMENT, "PING", "MULTI", "INCR n", "GET n", "EXEC", "PUBLISH c m", "LLEN l"];
    assert_eq!(test.submits(&requests, "$-1 :1 :2 +PONG +OK +QUEUED +QUEUED *2 :3 $1 3 :0 :0").await, [0; 0]);

    let requests = ["INCR n", "SELECT 1", "INCR n", INCREMENT, "SELECT 0", "GET n"];
    assert_eq!(test.submits(&requests, ":4 +OK :1 :2 +OK $1 4").await, [0; 0]);
}

#[tokio::test]
async fn nothing_travels_on_a_readonly_connection_or_from_a_long_row_of_plain_commands() {
    let mut test = Pipelines::start().await;
    let requests = [&[INCREMENT][..], &["DEL a"; 300]].concat();
    assert_eq!(test.submits(&requests, &(":1".to_owned() + &" :0".repeat(300))).await, [300]);
    assert_eq!(test.submits(&["READONLY 1000", "INCR n", INCREMENT, "INCR n"], "+OK :2 :3 :4").await, [1, 1]);
}

#[tokio::test]
async fn a_write_with_a_large_reply_is_returned_and_runs_once() {
    let mut test = Pipelines::start().await;
    let length = Passenger::BYTES_MAX;
    let push = format!("EVAL \"return redis.call('rpush','l',('x'):rep({length}),'y')\" 0");
    let replies = format!(":2 ${length} {} :1 $1 y :2", "x".repeat(length));
    assert_eq!(test.submits(&[&push, "LPOP l", INCREMENT, "LPOP l", "INCR n"], &replies).await, [1]);
}

#[tokio::test]
async fn a_reply_that_no_receipt_logs_may_be_longer() {
    let mut test = Pipelines::start().await;
    let value = "x".repeat(10 * Passenger::LOGGED_BYTES_MAX);
    let replies = format!("+OK :1 ${} {value}", value.len());
    assert_eq!(test.submits(&[&format!("SET a {value}"), INCREMENT, "GETDEL a"], &replies).await, [0; 0]);
}

#[tokio::test]
async fn a_write_at_the_memory_limit_is_refused_as_it_is_alone() {
    let mut test = Pipelines::start().await;
    test.client.check("SET n 5\r\nCONFIG SET maxmemory 1", "+OK\r\n+OK\r\n").await;
    let writes = "SET a 1\r\nMULTI\r\nSET b 1\r\nEXEC\r\n";
    test.other.send(&format!("{writes}QUIT")).await;
    let alone = test.other.read_to_end().await;
    let alone = alone.strip_suffix("+OK\r\n").unwrap();
    assert!(alone.starts_with("-OOM") && alone.contains("-EXECABORT"), "{alone}");

    let script = "EVAL return(1) 0\r\n";
    test.client.check(&format!("{script}{writes}{script}DEL n"), &format!(":1\r\n{alone}:1\r\n:1\r\n")).await;
}

#[tokio::test]
async fn a_passenger_needs_the_permissions_that_it_needs_alone() {
    let mut test = Pipelines::start().await;
    test.client.check("ACL SETUSER ada on nopass ~n +@all\r\nAUTH ada any", "+OK\r\n+OK\r\n").await;

    let refused = "-NOPERM No permissions to access a key\r\n";
    let requests = [INCREMENT, "SET other 1", "GET other", "INCR n"].join("\r\n");
    test.client.check(&requests, &format!(":1\r\n{refused}{refused}:2\r\n")).await;
    test.other.check("EXISTS other", ":0\r\n").await;
}

#[tokio::test]
async fn a_passenger_is_monitored_and_counted_once() {
    let mut test = Pipelines::start().await;
    test.other.check("MONITOR", "+OK\r\n").await;
    assert_eq!(test.submits(&["DECR d", INCREMENT], ":-1 :1").await, [0; 0]);
    test.client.send("INFO commandstats").await;
    test.client.skip_to("cmdstat_decr:calls=1,").await;

    test.other.skip_to("\"DECR\" \"d\"\r\n").await;
    test.other.send("QUIT").await;
    let rest = test.other.read_to_end().await;
    assert!(!rest.contains("DECR"), "{rest}");
}

#[tokio::test]
async fn the_keys_of_passengers_are_tracked() {
    let mut test = Pipelines::start().await;
    test.client.send("HELLO 3\r\nCLIENT TRACKING ON NOLOOP").await;
    test.client.skip_to("+OK\r\n").await;
    assert_eq!(test.submits(&["GET a", "GET b", INCREMENT, "SET a 1"], "_ _ :1 +OK").await, [0; 0]);

    test.other.check("SET b 1", "+OK\r\n").await;
    // No background task runs here, so it takes a write to deliver the invalidation.
    test.client.check("DEL c", ":0\r\n>2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\nb\r\n").await;
}

#[test]
fn a_read_takes_a_barrier_if_the_write_beside_it_is_refused() {
    let backend = Arc::new(TestBackend::new());
    backend.refuse_once(0, WriteError::DiskFull, ReadError::Stopped);
    let replies = talk_to(Arc::clone(&backend), b"EXISTS a\r\nSET a 1\r\nEXISTS a\r\nSET b 1\r\nEXISTS b\r\n");
    let codes: Vec<_> = replies.lines().filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(codes, [":0", "-MISCONF", ":0", "-MISCONF", ":0"]);
    assert_eq!(backend.calls(), [4, 0]);
}

#[test]
fn a_read_is_not_repeated_before_a_write_that_may_have_been_applied() {
    let backend = Arc::new(TestBackend::new());
    backend.refuse_once(0, WriteError::Unknown, ReadError::Stopped);
    let replies = talk_to(backend, b"EXISTS a\r\nSET a 1\r\n");
    assert_eq!(replies.matches("-UNKNOWN ").count(), 2, "{replies}");
}

#[test]
fn a_repeated_read_takes_no_write_past_a_refusal() {
    let backend = Arc::new(TestBackend::new());
    backend.refuse_once(0, WriteError::NoLeader, ReadError::Stopped);
    let sent = format!("EXISTS a\r\nSET a 1\r\nEXISTS{}\r\n{INCREMENT}\r\nDBSIZE\r\n", " k".repeat(100));
    let replies = talk_to(backend, sent.as_bytes());
    let codes: Vec<_> = replies.lines().filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(codes, [":0", "-CLUSTERDOWN", ":0", "-CLUSTERDOWN", ":0"]);
}
