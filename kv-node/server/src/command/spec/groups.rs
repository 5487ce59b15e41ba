//! The families of commands, and their categories for access control.

/// The family of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Group {
    Generic,
    String,
    Bitmap,
    Hash,
    List,
    Set,
    SortedSet,
    Stream,
    Geo,
    HyperLogLog,
    Json,
    Search,
    Transactions,
    Scripting,
    Connection,
    Server,
    Cluster,
    PubSub,
}

impl Group {
    /// The category of its commands, unless a row names others.
    pub(super) fn category(self) -> Option<Category> {
        match self {
            Group::Generic => Some(Category::Keyspace),
            Group::Transactions => Some(Category::Transaction),
            Group::String => Some(Category::String),
            Group::Bitmap => Some(Category::Bitmap),
            Group::Hash => Some(Category::Hash),
            Group::List => Some(Category::List),
            Group::Set => Some(Category::Set),
            Group::SortedSet => Some(Category::SortedSet),
            Group::Stream => Some(Category::Stream),
            Group::Geo => Some(Category::Geo),
            Group::HyperLogLog => Some(Category::HyperLogLog),
            Group::Json => Some(Category::Json),
            Group::Search => Some(Category::Search),
            Group::Connection => Some(Category::Connection),
            Group::Scripting => Some(Category::Scripting),
            Group::Server | Group::Cluster | Group::PubSub => None,
        }
    }

    /// As Redis writes it.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Group::Generic => "generic",
            Group::String => "string",
            Group::Bitmap => "bitmap",
            Group::Hash => "hash",
            Group::List => "list",
            Group::Set => "set",
            Group::SortedSet => "sorted-set",
            Group::Stream => "stream",
            Group::Geo => "geo",
            Group::HyperLogLog => "hyperloglog",
            Group::Json => "json",
            Group::Search => "search",
            Group::Transactions => "transactions",
            Group::Scripting => "scripting",
            Group::Connection => "connection",
            Group::Server => "server",
            Group::Cluster => "cluster",
            Group::PubSub => "pubsub",
        }
    }
}

/// A category for access control.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Category {
    Keyspace,
    Read,
    Write,
    Set,
    SortedSet,
    List,
    Hash,
    String,
    Bitmap,
    HyperLogLog,
    Geo,
    Stream,
    PubSub,
    Admin,
    Fast,
    Slow,
    Blocking,
    Dangerous,
    Connection,
    Transaction,
    Scripting,
    Json,
    Search,
}

impl Category {
    /// The categories of Redis, in its order.
    pub(crate) const ALL: [Category; 23] = [
        Category::Keyspace,
        Category::Read,
        Category::Write,
        Category::Set,
        Category::SortedSet,
        Category::List,
        Category::Hash,
        Category::String,
        Category::Bitmap,
        Category::HyperLogLog,
        Category::Geo,
        Category::Stream,
        Category::PubSub,
        Category::Admin,
        Category::Fast,
        Category::Slow,
        Category::Blocking,
        Category::Dangerous,
        Category::Connection,
        Category::Transaction,
        Category::Scripting,
        Category::Json,
        Category::Search,
    ];

    /// The category of this name, in lower case.
    pub(crate) fn named(name: &[u8]) -> Option<Category> {
        Category::ALL.into_iter().find(|category| category.name().as_bytes() == name)
    }

    /// As Redis writes it.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Category::Keyspace => "keyspace",
            Category::Read => "read",
            Category::Write => "write",
            Category::Set => "set",
            Category::SortedSet => "sortedset",
            Category::List => "list",
            Category::Hash => "hash",
            Category::String => "string",
            Category::Bitmap => "bitmap",
            Category::HyperLogLog => "hyperloglog",
            Category::Geo => "geo",
            Category::Stream => "stream",
            Category::PubSub => "pubsub",
            Category::Admin => "admin",
            Category::Fast => "fast",
            Category::Slow => "slow",
            Category::Blocking => "blocking",
            Category::Dangerous => "dangerous",
            Category::Connection => "connection",
            Category::Transaction => "transaction",
            Category::Scripting => "scripting",
            Category::Json => "json",
            Category::Search => "search",
        }
    }
}
