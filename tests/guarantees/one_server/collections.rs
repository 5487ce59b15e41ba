//! Each confirmed write to a collection happens exactly once, although the leader is killed.
//!
//! Every client has keys of its own and repeats a round of commands. So it knows each reply, and a
//! write that was lost or executed twice changes that reply or a later one.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::mpsc;

use super::{connect, last};
use crate::cluster::resp::{Connection, Reply, several};
use crate::cluster::{Cluster, eventually};

/// Each client has at least so many rounds before the kill, and after it.
const ROUNDS: usize = 4;
/// A round adds so many elements and takes one. So the collections become large during the test.
const BATCH: usize = 20;
/// The expected reply of a command that chooses at random.
const ANY: &str = "?";

#[derive(Clone, Copy, Debug)]
enum Way {
    Alone,
    Multi,
    Script,
}

#[derive(Clone, Copy, Debug)]
enum Job {
    Increment,
    PopSet,
    PopSorted,
    AwaitSorted,
    AwaitList,
    Move,
    Swap,
}

#[derive(Clone, Copy, Debug)]
struct Client {
    way: Way,
    job: Job,
}

pub(super) fn writes_happen_once_through_a_failover(cluster: &mut Cluster) {
    use Job::{AwaitList, AwaitSorted, Increment, Move, PopSet, PopSorted, Swap};
    let leader = cluster.leader();
    let alive = [leader % 3 + 1, (leader + 1) % 3 + 1];
    let waiting = block(cluster, alive[0]);
    let jobs = [Increment, PopSet, PopSorted, AwaitSorted, AwaitList, Move, Swap];
    let clients = [Way::Alone, Way::Multi, Way::Script].into_iter().flat_map(|way| jobs.map(|job| Client { way, job }));
    let is_killed = &AtomicBool::new(false);
    let results: Vec<_> = std::thread::scope(|scope| {
        let (starting, started) = mpsc::channel();
        let spawn = |(client, id): (Client, &usize)| {
            let (connection, starting) = (connect(cluster, *id), starting.clone());
            scope.spawn(move || (client, client.work(connection, starting, is_killed)))
        };
        let threads: Vec<_> = clients.zip(alive.iter().cycle()).map(spawn).collect();
        drop(starting);
        started.recv().expect_err("every client drops its sender");
        cluster.kill(leader);
        is_killed.store(true, SeqCst);
        threads.into_iter().map(|thread| thread.join().expect("no panic")).collect()
    });
    serve(waiting, &mut connect(cluster, alive[1]));

    cluster.run(leader);
    let mut connection = connect(cluster, leader);
    for (client, (rounds, chosen)) in results {
        client.expect_state(&mut connection, rounds, chosen);
    }
    cluster.expect_match();
}

/// Two clients that wait throughout the failover.
fn block(cluster: &Cluster, id: usize) -> [Connection; 2] {
    let waiting = ["BZPOPMIN late:sorted 0", "BLMPOP 0 2 absent late:list LEFT COUNT 2"].map(|request| {
        let mut client = connect(cluster, id);
        client.send(&several(request));
        client
    });
    let mut observer = connect(cluster, id);
    eventually("blocked clients", || {
        let info = observer.ask("INFO clients").text().expect("a text");
        if info.contains("blocked_clients:2\r") { Ok(()) } else { Err(info) }
    });
    waiting
}

fn serve(waiting: [Connection; 2], producer: &mut Connection) {
    assert_eq!(last(producer, "ZADD late:sorted 1 a 2 b; RPUSH late:list a b c"), ":3");
    let taken = waiting.map(|mut client| {
        let reply = flat(&client.receive());
        prove_receipt(&mut client);
        reply
    });
    assert_eq!(taken, ["late:sorted a 1", "late:list a b"]);
    assert_eq!(flat(&producer.ask("ZRANGE late:sorted 0 -1")), "b");
    assert_eq!(flat(&producer.ask("LRANGE late:list 0 -1")), "c");
}

/// Without a further request, the last pop of a client that leaves soon after a failure returns.
fn prove_receipt(connection: &mut Connection) {
    assert_eq!(last(connection, "EXISTS absent"), ":0");
}

impl Client {
    /// Drops `starting` after the first rounds. Returns the number of all rounds, and the replies
    /// that were chosen at random.
    fn work(self, mut to: Connection, starting: mpsc::Sender<()>, is_killed: &AtomicBool) -> (usize, Vec<String>) {
        assert_eq!(last(&mut to, &format!("SELECT {}", self.databases()[0])), "+OK");
        let (mut starting, mut chosen) = (Some(starting), Vec::new());
        let (mut rounds, mut after_kill) = (0, 0);
        while after_kill < ROUNDS {
            after_kill += usize::from(is_killed.load(SeqCst));
            let (commands, expected): (Vec<_>, Vec<_>) = self.round(rounds).into_iter().unzip();
            let replies = self.way.ask(&mut to, &commands);
            assert_eq!(replies.len(), expected.len(), "{self:?}, round {rounds}: {replies:?}");
            for (reply, expected) in replies.iter().zip(expected) {
                if expected == ANY {
                    chosen.push(flat(reply));
                } else {
                    assert_eq!(flat(reply), expected, "{self:?}, round {rounds}: {replies:?}");
                }
            }
            rounds += 1;
            starting.take_if(|_| rounds == ROUNDS);
        }
        prove_receipt(&mut to);
        (rounds, chosen)
    }

    fn key(self) -> String {
        format!("{:?}:{:?}", self.job, self.way)
    }

    /// Its own database, and the one that it moves keys to or swaps with.
    fn databases(self) -> [usize; 2] {
        let way = self.way as usize;
        match self.job {
            Job::Move => [0, 2 + way],
            Job::Swap => [6 + way, 9 + way],
            _ => [0, 0],
        }
    }

    /// The commands of a round, each with its reply.
    fn round(self, round: usize) -> Vec<(String, String)> {
        let (key, [own, other]) = (self.key(), self.databases());
        let new = round * BATCH..(round + 1) * BATCH;
        let members: String = new.clone().map(|number| format!(" {number}")).collect();
        let scored: String = new.clone().map(|number| format!(" {number} {number}")).collect();
        let add_scored = (format!("ZADD {key}{scored}"), BATCH.to_string());
        match self.job {
            Job::Increment => vec![(format!("HINCRBY {key} count 1"), (round + 1).to_string())],
            Job::PopSet => {
                vec![(format!("SADD {key}{members}"), BATCH.to_string()), (format!("SPOP {key}"), ANY.to_owned())]
            }
            Job::PopSorted => vec![add_scored, (format!("ZPOPMIN {key}"), format!("{round} {round}"))],
            Job::AwaitSorted => vec![add_scored, (format!("BZPOPMIN {key} 0"), format!("{key} {round} {round}"))],
            Job::AwaitList => vec![
                (format!("RPUSH {key}{members}"), (new.end - round).to_string()),
                (format!("BLMPOP 0 2 absent {key} LEFT"), format!("{key} {round}")),
            ],
            Job::Move => vec![
                (format!("RPUSH {key}:{round} moved"), "1".to_owned()),
                (format!("MOVE {key}:{round} {other}"), "1".to_owned()),
            ],
            // The hashes of the two databases take turns, and differ in their fields' values.
            Job::Swap => vec![
                (format!("HINCRBY {key} count {}", 1 + round % 2), ((round / 2 + 1) * (1 + round % 2)).to_string()),
                (format!("SWAPDB {own} {other}"), "OK".to_owned()),
            ],
        }
    }

    fn expect_state(self, connection: &mut Connection, rounds: usize, chosen: Vec<String>) {
        let (key, [own, other]) = (self.key(), self.databases());
        let mut read = |database: usize, request: String| {
            flat(&connection.ask_all(&several(&format!("SELECT {database}; {request}")))[1])
        };
        let from = |first: usize| (first..rounds * BATCH).map(|number| number.to_string()).collect::<Vec<_>>();
        match self.job {
            Job::Increment => assert_eq!(read(own, format!("HGET {key} count")), rounds.to_string(), "{self:?}"),
            Job::PopSet => {
                let left = read(own, format!("SMEMBERS {key}"));
                let mut all: Vec<String> = left.split(' ').map(str::to_owned).chain(chosen).collect();
                all.sort_by_key(|member| member.parse::<usize>().ok());
                assert_eq!(all, from(0), "{self:?}");
            }
            Job::PopSorted | Job::AwaitSorted => {
                assert_eq!(read(own, format!("ZRANGE {key} 0 -1")), from(rounds).join(" "), "{self:?}");
            }
            Job::AwaitList => assert_eq!(read(own, format!("LRANGE {key} 0 -1")), from(rounds).join(" "), "{self:?}"),
            Job::Move => {
                assert_eq!(read(own, format!("KEYS {key}:*")), "", "{self:?}");
                for round in 0..rounds {
                    assert_eq!(read(other, format!("LRANGE {key}:{round} 0 -1")), "moved", "{self:?}, round {round}");
                }
            }
            Job::Swap => {
                let mut counts = [rounds.div_ceil(2), rounds / 2 * 2].map(|count| count.to_string());
                counts.rotate_left(rounds % 2);
                assert_eq!(
                    [own, other].map(|database| read(database, format!("HGET {key} count"))),
                    counts,
                    "{self:?}"
                );
            }
        }
    }
}

impl Way {
    /// Returns the reply of each command, or the error of all.
    fn ask(self, connection: &mut Connection, commands: &[String]) -> Vec<Reply> {
        let requests = match self {
            Way::Alone => return commands.iter().map(|command| connection.ask(command)).collect(),
            Way::Multi => format!("MULTI; {}; EXEC", commands.join("; ")),
            Way::Script => {
                let call = |command: &String| format!("redis.call('{}'),", command.replace(' ', "','"));
                format!("EVAL return{{{}}} 0", commands.iter().map(call).collect::<String>())
            }
        };
        match connection.ask_all(&several(&requests)).pop().expect("a reply") {
            Reply::Many(_, replies) => replies,
            error => vec![error],
        }
    }
}

/// The texts and numbers of a reply, separated by blanks.
fn flat(reply: &Reply) -> String {
    match reply {
        Reply::Many(_, items) => items.iter().map(flat).collect::<Vec<_>>().join(" "),
        _ => reply.text().or(reply.integer().map(|number| number.to_string())).unwrap_or_else(|| format!("{reply:?}")),
    }
}
