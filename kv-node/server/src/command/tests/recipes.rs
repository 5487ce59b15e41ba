//! What programs use scripts for. Each script is written as a program would send it.

use std::sync::Arc;

use super::talk_to;
use crate::replication::backend::testing::TestBackend;

/// A store, and a script that is run on it again and again.
struct Recipe {
    backend: Arc<TestBackend>,
    script: &'static str,
}

impl Recipe {
    fn new(script: &'static str) -> Recipe {
        Recipe { backend: Arc::new(TestBackend::new()), script }
    }

    /// Runs the script with these keys and arguments, beginning with the number of keys.
    #[track_caller]
    fn check(&self, arguments: &str, reply: &str) {
        let script = self.script.replace('\n', "\\n");
        let replies = talk_to(Arc::clone(&self.backend), format!("EVAL \"{script}\" {arguments}\r\n").as_bytes());
        assert_eq!(replies.replace("\r\n", " ").trim_end(), reply, "{arguments}");
    }

    fn send(&self, request: &str) -> String {
        talk_to(Arc::clone(&self.backend), format!("{request}\r\n").as_bytes())
    }
}

#[test]
fn only_the_holder_releases_a_lock() {
    let release = Recipe::new(
        "local holder = redis.call('GET', KEYS[1])
         if holder ~= ARGV[1] then return 0 end
         return redis.call('DEL', KEYS[1])",
    );
    release.check("1 lock me", ":0");
    assert_eq!(release.send("SET lock me NX PX 1000"), "+OK\r\n");
    release.check("1 lock other", ":0");
    assert_eq!(release.send("SET lock other NX PX 1000"), "$-1\r\n");
    release.check("1 lock me", ":1");
    assert_eq!(release.send("SET lock other NX PX 1000"), "+OK\r\n");
    release.backend.advance(1001);
    release.check("1 lock other", ":0");
}

#[test]
fn only_the_holder_extends_a_lock() {
    let extend = Recipe::new(
        "if redis.call('GET', KEYS[1]) == ARGV[1] then
           return redis.call('PEXPIRE', KEYS[1], ARGV[2])
         end
         return 0",
    );
    extend.send("SET lock me PX 1000");
    extend.backend.advance(900);
    extend.check("1 lock other 1000", ":0");
    extend.check("1 lock me 1000", ":1");
    extend.backend.advance(900);
    extend.check("1 lock me 100", ":1");
    extend.backend.advance(101);
    extend.check("1 lock me 1000", ":0");
}

/// The new time is a number, not a string.
#[test]
fn a_lock_can_be_held_for_longer() {
    let prolong = Recipe::new(
        "if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end
         local left = redis.call('PTTL', KEYS[1])
         if left < 0 then return 0 end
         redis.call('PEXPIRE', KEYS[1], left + ARGV[2])
         return 1",
    );
    prolong.send("SET lock me PX 1000");
    prolong.check("1 lock me 2000", ":1");
    prolong.backend.advance(2999);
    assert_eq!(prolong.send("GET lock"), "$2\r\nme\r\n");
    prolong.backend.advance(2);
    prolong.check("1 lock me 2000", ":0");
    prolong.send("SET lock me");
    prolong.check("1 lock me 2000", ":0");
}

#[test]
fn several_locks_are_taken_together() {
    let lock = Recipe::new(
        "for _, name in ipairs(KEYS) do
           if redis.call('EXISTS', name) == 1 then return 0 end
         end
         for _, name in ipairs(KEYS) do redis.call('SET', name, ARGV[1], 'PX', ARGV[2]) end
         return #KEYS",
    );
    lock.check("2 a b me 1000", ":2");
    lock.check("2 c b other 1000", ":0");
    assert_eq!(lock.send("MGET a b c"), "*3\r\n$2\r\nme\r\n$2\r\nme\r\n$-1\r\n");
    lock.backend.advance(1001);
    lock.check("2 c b other 1000", ":2");
}

#[test]
fn a_cache_adds_and_counts_only_what_should_be_there() {
    let add =
        Recipe::new("return redis.call('EXISTS', KEYS[1]) < 1 and redis.call('SETEX', KEYS[1], ARGV[2], ARGV[1])");
    add.check("1 views 5 60", "+OK");
    add.check("1 views 9 60", "$-1");
    let count = Recipe {
        script: "if redis.call('EXISTS', KEYS[1]) == 1 then return redis.call('INCRBY', KEYS[1], ARGV[1]) end
                 return false",
        ..add
    };
    count.check("1 views 2", ":7");
    count.check("1 likes 2", "$-1");
    let replace = Recipe {
        script: "if redis.call('GET', KEYS[1]) == ARGV[1] then redis.call('SET', KEYS[1], ARGV[2]) return 1 end
                 return 0",
        ..count
    };
    replace.check("1 views 5 1", ":0");
    replace.check("1 views 7 1", ":1");
    assert_eq!(replace.send("GET views"), "$1\r\n1\r\n");
}

#[test]
fn a_cache_forgets_all_keys_of_a_pattern() {
    let forget = Recipe::new(
        "local names = redis.call('KEYS', ARGV[1])
         for first = 1, #names, 1000 do
           redis.call('DEL', unpack(names, first, math.min(first + 999, #names)))
         end
         return #names",
    );
    let pairs: String = (0..2500).map(|number| format!(" cache:{number} x")).collect();
    forget.send(&format!("MSET other x{pairs}"));
    forget.check("0 cache:*", ":2500");
    forget.check("0 cache:*", ":0");
    assert_eq!(forget.send("DBSIZE"), ":1\r\n");
}

#[test]
fn so_many_points_in_a_window() {
    let limiter = Recipe::new(
        "redis.call('SET', KEYS[1], 0, 'EX', ARGV[2], 'NX')
         return {redis.call('INCRBY', KEYS[1], ARGV[1]), redis.call('PTTL', KEYS[1])}",
    );
    limiter.check("1 user 2 10", "*2 :2 :10000");
    limiter.backend.advance(2500);
    limiter.check("1 user 3 10", "*2 :5 :7500");
    limiter.backend.advance(7501);
    limiter.check("1 user 1 10", "*2 :1 :10000");
}

/// One time stamp says when the next request may come. It has a fraction.
#[test]
fn requests_at_an_even_rate() {
    let limiter = Recipe::new(
        "local interval, burst = ARGV[2] / ARGV[1], tonumber(ARGV[3])
         local time = redis.call('TIME')
         local now = time[1] + time[2] / 1000000
         local next_at = math.max(now, tonumber(redis.call('GET', KEYS[1]) or 0)) + interval
         if next_at - now > burst * interval then return false end
         redis.call('SET', KEYS[1], string.format('%.6f', next_at), 'PX', math.ceil((next_at - now) * 1000))
         return true",
    );
    for reply in [":1", ":1", "$-1"] {
        limiter.check("1 user 4 10 2", reply);
    }
    limiter.backend.advance(2500);
    for reply in [":1", "$-1"] {
        limiter.check("1 user 4 10 2", reply);
    }
}

#[test]
fn so_many_requests_in_a_window() {
    let limiter = Recipe::new(
        "local count = redis.call('INCR', KEYS[1])
         if count == 1 then redis.call('EXPIRE', KEYS[1], ARGV[2]) end
         if count > tonumber(ARGV[1]) then return {0, redis.call('TTL', KEYS[1])} end
         return {1, tonumber(ARGV[1]) - count}",
    );
    limiter.check("1 user 2 10", "*2 :1 :1");
    limiter.check("1 user 2 10", "*2 :1 :0");
    limiter.backend.advance(4000);
    limiter.check("1 user 2 10", "*2 :0 :6");
    limiter.backend.advance(6001);
    limiter.check("1 user 2 10", "*2 :1 :1");
}

/// The previous window counts in part, by how much of it is still within the last ten seconds.
#[test]
fn so_many_requests_in_a_sliding_window() {
    let limiter = Recipe::new(
        "local limit, window = tonumber(ARGV[1]), tonumber(ARGV[2])
         local time = redis.call('TIME')
         local now = time[1] + time[2] / 1000000
         local number = math.floor(now / window)
         local present, previous = KEYS[1] .. ':' .. number, KEYS[1] .. ':' .. (number - 1)
         local counts = redis.call('MGET', present, previous)
         local weight = 1 - (now % window) / window
         if (counts[2] or 0) * weight + (counts[1] or 0) >= limit then return 0 end
         redis.call('INCR', present)
         redis.call('EXPIRE', present, window * 2)
         return 1",
    );
    // The clock of the store begins at a multiple of ten seconds.
    for reply in [":1", ":1", ":1", ":1", ":0"] {
        limiter.check("1 user 4 10", reply);
    }
    limiter.backend.advance(15_000);
    for reply in [":1", ":1", ":0"] {
        limiter.check("1 user 4 10", reply);
    }
    limiter.backend.advance(30_000);
    limiter.check("1 user 4 10", ":1");
    assert_eq!(limiter.send("DBSIZE"), ":1\r\n");
}

#[test]
fn a_bucket_of_tokens_fills_with_time() {
    let bucket = Recipe::new(
        "local rate, size, wanted = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3])
         local time = redis.call('TIME')
         local now = time[1] * 1000 + math.floor(time[2] / 1000)
         local saved = redis.call('GET', KEYS[1])
         local bucket = saved and cjson.decode(saved) or {tokens = size, at = now}
         local tokens = math.min(size, bucket.tokens + (now - bucket.at) * rate / 1000)
         local is_allowed = tokens >= wanted
         if is_allowed then tokens = tokens - wanted end
         redis.call('SET', KEYS[1], cjson.encode({tokens = tokens, at = now}), 'PX', math.ceil(size / rate * 1000))
         return {is_allowed and 1 or 0, math.floor(tokens)}",
    );
    bucket.check("1 user 2 10 8", "*2 :1 :2");
    bucket.check("1 user 2 10 3", "*2 :0 :2");
    bucket.backend.advance(500);
    bucket.check("1 user 2 10 3", "*2 :1 :0");
    bucket.backend.advance(60_000);
    bucket.check("1 user 2 10 1", "*2 :1 :9");
}

#[test]
fn a_counter_stops_at_its_maximum() {
    let take = Recipe::new(
        "local sold = tonumber(redis.call('GET', KEYS[1]) or 0)
         local count = tonumber(ARGV[1])
         if sold + count > tonumber(ARGV[2]) then return redis.error_reply('SOLDOUT only ' .. ARGV[2] - sold .. ' left') end
         return redis.call('INCRBY', KEYS[1], count)",
    );
    take.check("1 tickets 3 5", ":3");
    take.check("1 tickets 3 5", "-SOLDOUT only 2 left");
    take.check("1 tickets 2 5", ":5");
}
