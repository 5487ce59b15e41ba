//! What each level of the store has brought. No other file of the server knows the numbers.

/// Something that a [level of the store](kv_store::Op#levels) has brought.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// Settings of the cluster, and ACL users.
    Settings,
    /// Other databases than 0, and the system space with its scripts and functions.
    Databases,
    /// The commands that release 0.1.1 does not know (`command::earlier`).
    NewerCommands,
    Eviction,
    /// Transactions that say how the memory limit applies to them, and that watch absent keys.
    WholeTransactions,
    /// Writes that span entries.
    Parts,
    /// Reads of collections in the log.
    LoggedElements,
    /// Jobs that report what they have read and written.
    TracedJobs,
    /// Settings in backups.
    BackupSettings,
    /// A clock that stands still during an import.
    HeldClock,
    /// The choice of the formula for `maxmemory`.
    MemoryFormulas,
    /// The commands and options of Redis 8 that the leader runs.
    Redis8Commands,
    /// A store that knows which slots it owns.
    Shards,
    /// Users that are restricted to some databases.
    DatabaseRules,
    /// The classes of keyspace notifications that came with Redis 8.
    Redis8Notifications,
    /// Forms of commands that release 0.1.3 takes for syntax errors, although it has their ops.
    NewerForms,
    /// The idempotency keys of streams in imports, and the commands for them.
    PortableIdempotency,
    /// The id and the roster of a sharded cluster, and an epoch for each slot.
    ShardRoster,
    /// HighwayHash in the sums of the state hash.
    FastHash,
    /// JSON documents.
    Json,
    /// The definitions of search indexes, which a flush removes.
    Search,
    /// Aliases, `FT.ALTER`, `FT.TAGVALS`, other languages than English, and the second formula for
    /// the memory of an index.
    NewerSearch,
    /// All nodes keep the receipts and messages with which the clients of a proxy resume.
    Proxies,
    /// Every node reports the options that it was given, so an edited one can take effect.
    EditedOptions,
    /// Every node reads the cursors below 2^31 of `HSCAN`, `SSCAN` and `ZSCAN`.
    ShortCursors,
}

impl Feature {
    pub fn level(self) -> u16 {
        match self {
            Feature::Settings => 3,
            Feature::Databases | Feature::NewerCommands | Feature::Eviction | Feature::WholeTransactions => 4,
            Feature::Parts | Feature::LoggedElements | Feature::TracedJobs | Feature::Shards => 5,
            Feature::BackupSettings | Feature::HeldClock | Feature::MemoryFormulas | Feature::Redis8Commands => 5,
            Feature::DatabaseRules | Feature::Json | Feature::Search => 6,
            Feature::Redis8Notifications | Feature::NewerForms => 6,
            Feature::PortableIdempotency | Feature::ShardRoster | Feature::FastHash => 6,
            Feature::NewerSearch | Feature::Proxies => 7,
            Feature::EditedOptions | Feature::ShortCursors => 9,
        }
    }

    /// Whether a store at this level has it.
    pub fn exists_at(self, level: u16) -> bool {
        level >= self.level()
    }
}
