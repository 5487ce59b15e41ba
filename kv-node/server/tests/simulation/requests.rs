//! What clients ask for, and how it is sent.
//!
//! Each write has a token that no other one has. Strings and the stream only grow, so their final
//! values show which writes have run, how often, and in which order.

use crate::cells::CellCommand;
use crate::layout::Layout;
use crate::resp::{Value, words};

pub(crate) type Token = u32;

pub(crate) const ECHO_BYTES: usize = 40 << 10;

/// The key of a string.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Key {
    Plain,
    /// The one that clients watch.
    Watched,
    /// Its value is too large for a receipt.
    Large,
    /// The operator takes the permission for it away now and then.
    Guarded,
}

impl Key {
    pub(crate) const ALL: [Key; 4] = [Key::Plain, Key::Watched, Key::Large, Key::Guarded];

    pub(crate) fn name(self) -> &'static str {
        ["free:plain", "free:watched", "free:large", "guarded"][self as usize]
    }

    pub(crate) fn first_bytes(self) -> usize {
        if self == Key::Large { 12 << 10 } else { 1 }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Command {
    Get(Key),
    Append(Key, Token),
    Cell(CellCommand),
    Push(Token),
    Pop,
    BlockingPop,
    ListQueue,
    AddEntry(Token),
    ReadGroup,
    ListEntries,
    CountPending,
    Publish(Token),
    /// With the number of the subscription in the history.
    Subscribe(usize),
    Unsubscribe(usize),
    /// A transaction that also watches an absent key becomes a job.
    Watch {
        has_absent_key: bool,
    },
    /// Its request is large enough to count against the limit of the clients' buffers.
    Echo,
    SetFull(bool, Limit),
    SetDenied(bool),
}

/// The memory limit that the operator lowers. The clients use one database, so both have the same
/// model.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Limit {
    OfCluster,
    OfDatabase,
}

/// What [`Command::Append`] adds to a value.
pub(crate) fn appended(token: Token) -> String {
    format!("{token},")
}

impl Command {
    fn line(self) -> String {
        match self {
            Command::Get(key) => format!("GET {}", key.name()),
            Command::Append(key, token) => format!("APPEND {} {}", key.name(), appended(token)),
            Command::Cell(command) => command.line(),
            Command::Push(token) => format!("RPUSH free:queue {token}"),
            Command::Pop => "LPOP free:queue".to_owned(),
            Command::BlockingPop => "BLPOP free:queue 0.1".to_owned(),
            Command::ListQueue => "LRANGE free:queue 0 -1".to_owned(),
            Command::AddEntry(token) => format!("XADD free:stream * token {token}"),
            Command::ReadGroup => "XREADGROUP GROUP workers one COUNT 1 BLOCK 100 STREAMS free:stream >".to_owned(),
            Command::ListEntries => "XRANGE free:stream - +".to_owned(),
            Command::CountPending => "XPENDING free:stream workers".to_owned(),
            Command::Publish(token) => format!("PUBLISH news {token}"),
            Command::Subscribe(_) => "SUBSCRIBE news".to_owned(),
            Command::Unsubscribe(_) => "UNSUBSCRIBE news".to_owned(),
            Command::Watch { has_absent_key: false } => "WATCH free:watched".to_owned(),
            Command::Watch { has_absent_key: true } => "WATCH free:watched free:absent".to_owned(),
            Command::Echo => format!("ECHO {}", "x".repeat(ECHO_BYTES)),
            Command::SetFull(is_full, limit) => {
                let setting = if limit == Limit::OfCluster { "maxmemory " } else { "maxmemory-databases 0=" };
                format!("CONFIG SET {setting}{}", if is_full { "1" } else { "64mb" })
            }
            Command::SetDenied(true) => "ACL SETUSER app resetkeys ~free:*".to_owned(),
            Command::SetDenied(false) => "ACL SETUSER app ~guarded".to_owned(),
        }
    }

    pub(crate) fn key(self) -> Option<Key> {
        if let Command::Get(key) | Command::Append(key, _) = self { Some(key) } else { None }
    }

    /// Whether a node answers it by itself.
    pub(crate) fn needs_no_quorum(self) -> bool {
        matches!(self, Command::Subscribe(_) | Command::Unsubscribe(_) | Command::Watch { .. } | Command::Echo)
    }

    pub(crate) fn only_reads(self) -> bool {
        matches!(self, Command::Get(_)) || matches!(self, Command::Cell(command) if command.only_reads())
    }

    pub(crate) fn changes_cell(self) -> bool {
        matches!(self, Command::Cell(command) if !command.only_reads())
    }

    /// Whether the memory limit can refuse it.
    pub(crate) fn adds_data(self) -> bool {
        match self {
            Command::Cell(command) => command.token().is_some(),
            _ => matches!(self, Command::Append(..) | Command::Push(_) | Command::AddEntry(_)),
        }
    }

    /// The tokens that its reply shows.
    pub(crate) fn tokens_in(self, reply: &Value) -> Vec<Token> {
        match self {
            Command::Pop
            | Command::BlockingPop
            | Command::ListQueue
            | Command::ReadGroup
            | Command::ListEntries
            | Command::Cell(_) => reply.texts().into_iter().filter_map(|text| text.parse().ok()).collect(),
            _ => Vec::new(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// One command by itself.
    Plain,
    Transaction,
    Script,
    ReadOnlyScript,
}

/// Runs its arguments as commands.
const SCRIPT: &str = "local replies = {} \
    for i, line in ipairs(ARGV) do \
        local words = {} \
        for word in line:gmatch('%S+') do words[#words + 1] = word end \
        replies[i] = redis.call(unpack(words)) \
    end \
    return replies";

/// Commands that must take effect at one moment.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) form: Form,
    pub(crate) commands: Vec<Command>,
}

impl Request {
    pub(crate) fn plain(command: Command) -> Request {
        Request { form: Form::Plain, commands: vec![command] }
    }

    pub(crate) fn only_reads(&self) -> bool {
        self.commands.iter().all(|command| command.only_reads())
    }

    /// On shards, the commands of a script or transaction must be in one slot.
    pub(crate) fn keep_to_one_slot(&mut self) {
        if self.commands.iter().all(|command| command.key() == Some(Key::Guarded)) {
            return;
        }
        for command in &mut self.commands {
            if let Command::Get(key @ Key::Guarded) | Command::Append(key @ Key::Guarded, _) = command {
                *key = Key::Plain;
            }
        }
    }

    /// What is sent for it. Each part has one reply.
    pub(crate) fn parts(&self, layout: Layout) -> Vec<Vec<String>> {
        let lines = self.commands.iter().map(|command| layout.tagged(&command.line()));
        let script = |name: &str| {
            let mut keys: Vec<_> = self.commands.iter().filter_map(|command| Some(command.key()?.name())).collect();
            // Only a declared key gets a script redirected.
            if keys.is_empty() && layout.is_sharded() {
                keys.push("free:absent");
            }
            let head = [name, SCRIPT, &keys.len().to_string()]
                .into_iter()
                .chain(keys)
                .map(|word| layout.tagged(word))
                .collect();
            vec![[head, lines.clone().collect::<Vec<_>>()].concat()]
        };
        let plain = || lines.clone().map(|line| words(&line));
        match self.form {
            Form::Plain => plain().collect(),
            Form::Transaction => [words("MULTI")].into_iter().chain(plain()).chain([words("EXEC")]).collect(),
            Form::Script => script("EVAL"),
            Form::ReadOnlyScript => script("EVAL_RO"),
        }
    }

    /// What the replies to its parts say.
    pub(crate) fn outcome(&self, mut replies: Vec<Value>) -> Outcome {
        // The first error of a transaction is the cause of the others.
        if let Some(Value::Error(error)) = replies.iter().find(|reply| matches!(reply, Value::Error(_))) {
            let is_discarded = matches!(replies.last(), Some(Value::Error(_)));
            assert!(is_discarded, "a transaction has run although a command was refused\n{self:?}: {replies:?}");
            let cause = error.strip_prefix("EXECABORT Transaction discarded because of: ").unwrap_or(error);
            return match cause.split(' ').next().unwrap_or_default() {
                "NOPERM" => Outcome::Denied,
                "OOM" => Outcome::Full,
                "UNKNOWN" => Outcome::Unknown,
                "CLUSTERDOWN" | "LOADING" | "TRYAGAIN" | "MISCONF" | "EXECABORT" | "MOVED" => {
                    Outcome::Refused(error.clone())
                }
                _ => panic!("an unexpected error for {self:?}: {error}"),
            };
        }

        match (self.form, replies.pop().expect("each request has a part")) {
            (Form::Plain, reply) => Outcome::Replies(vec![reply]),
            (Form::Transaction, Value::Nil) => Outcome::Aborted,
            (_, Value::List(replies)) if replies.len() == self.commands.len() => Outcome::Replies(replies),
            (_, reply) => panic!("an unexpected reply to {self:?}: {reply:?}"),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// One for each command.
    Replies(Vec<Value>),
    /// Its user lacks a permission.
    Denied,
    /// The memory limit is reached.
    Full,
    /// A watched key has changed, or the node cannot tell.
    Aborted,
    /// The node says that it has had no effect.
    Refused(String),
    /// It has changed no data, and its reply need not fit into the order of the requests.
    Unordered,
    /// It may have run or not. It may also run later.
    Unknown,
}
