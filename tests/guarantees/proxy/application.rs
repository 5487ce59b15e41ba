//! Clients of a proxy that notice a lost or repeated write, reply or message.

use super::requests::{ask, receive, send};
use crate::cluster::Proxy;
use crate::cluster::resp::Connection;

/// How many times each writer sends its requests in a round, without waiting for a reply.
const REPEATS_COUNT: u64 = 10;

/// Clients that never reconnect, and know every reply in advance.
pub(super) struct Application {
    counter: Connection,
    pipeline: Connection,
    script: Connection,
    producer: Connection,
    worker: Connection,
    subscriber: Connection,
    rounds_count: u64,
}

impl Application {
    pub(super) fn connect(proxy: &Proxy) -> Application {
        let [counter, pipeline, script, producer, worker, mut subscriber] = [(); 6].map(|()| proxy.connect());
        assert_eq!(ask(&mut subscriber, "SUBSCRIBE news"), r#"*[$"subscribe", $"news", :1]"#);
        Application { counter, pipeline, script, producer, worker, subscriber, rounds_count: 0 }
    }

    /// Sends requests, calls `meanwhile` while they are under way, and checks all replies.
    pub(super) fn round(&mut self, meanwhile: impl FnOnce()) {
        let first = self.rounds_count * REPEATS_COUNT + 1;
        let numbers = first..first + REPEATS_COUNT;
        self.rounds_count += 1;

        send(&mut self.worker, "BRPOP jobs 0");
        for number in numbers.clone() {
            send(&mut self.counter, "INCR counter");
            send(&mut self.pipeline, "INCR piped; GET piped; MULTI; INCR queued; EXEC");
            send(&mut self.script, "EVAL return(redis.call('incr',KEYS[1])) 1 scripted");
            send(&mut self.producer, &format!("PUBLISH news {number}"));
        }
        meanwhile();

        for number in numbers {
            assert_eq!(receive(&mut self.counter), format!(":{number}"));
            let replies = [(); 5].map(|()| receive(&mut self.pipeline)).join(" ");
            assert_eq!(replies, format!(r#":{number} $"{number}" +OK +QUEUED *[:{number}]"#));
            assert_eq!(receive(&mut self.script), format!(":{number}"));
            // A subscriber that has not resumed yet is not counted, but gets the message.
            assert!(self.producer.receive().integer().is_some());
            assert_eq!(receive(&mut self.subscriber), format!(r#"*[$"message", $"news", $"{number}"]"#));
        }
        assert_eq!(ask(&mut self.producer, &format!("LPUSH jobs {first}")), ":1");
        assert_eq!(receive(&mut self.worker), format!(r#"*[$"jobs", $"{first}"]"#));
    }
}
