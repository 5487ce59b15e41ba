//! What only kv-node needs. Any release may change or remove these items.

mod replica;
#[cfg(feature = "store")]
mod store;

pub use kv_wal::unstable::Backoff;

pub use self::replica::{HealthExt, ReplicaConfigExt, ReplicaExt};
#[cfg(feature = "store")]
pub use self::store::ReplicatedStoreExt;
pub use crate::driver::caller::{Caller, has_caller_given_up, on_behalf_of};
pub use crate::driver::error::EntriesError;
pub use crate::driver::handle::archive::{log_bytes_after, set_copier_alive};
pub use crate::driver::handle::clock::{clock_ms_for, time_ahead_ms};
pub use crate::driver::handle::intake::{begin_writing_call, intake_of};
pub use crate::driver::handle::leadership::begin_shutdown;
pub use crate::driver::handle::log_end::LogEnd;
pub use crate::driver::handle::log_lock::LogLock;
pub use crate::driver::handle::owned::{OwnedCommand, notes_bytes_max, notes_of, write_owned};
pub use crate::driver::intake::{Announcement, Intake, WritingCall};
pub use crate::driver::kept_notes::Note;
pub use crate::driver::lock::{AppendId, Derived, DerivedCommand, LockError};
pub use crate::driver::ownership::{Label, Ownership};
pub use crate::driver::receipts::{Receipt, ReceiptId, Receipts};
pub use crate::driver::start::recover::recover_if;
pub use crate::driver::state::replay::{Replay, ReplayError};
pub use crate::driver::state::step::Step;
#[cfg(feature = "store")]
pub use crate::store::messages::bytes_of as kept_bytes_of;
#[cfg(feature = "store")]
pub use crate::store::{Applied, Feed, FeedCause, FeedItem, Tail};
pub use crate::transport::any::{AnyStream, AnyTransport};
#[cfg(feature = "tcp")]
pub use crate::transport::dialer::Dialer;
pub use crate::transport::mismatch::Mismatch;

#[cfg(feature = "store")]
pub mod leases {
    //! The protocol of leases and locks without I/O, for the simulator.

    pub use crate::concurrency::protocol::{Grant, Next, Queue, Session, Turn, Write};
}

pub mod message {
    //! The contents of the messages between nodes.

    pub use crate::codec::hello::Hello;
    pub use crate::message::driver::{
        Call, CallRefusal, CallReply, HeldBlocks, Introduce, IntroduceReply, ReadClock, ReadClockReply,
    };
    pub use crate::message::raft::{
        AppendEntries, AppendEntriesReply, AppendResult, CommitGrant, FetchEntries, FetchEntriesReply, FetchResult,
        Forward, InstallSnapshotReply, Marked, ReadIndex, ReadIndexReply, SnapshotResult, TimeoutNow, VoteReply,
        VoteRequest,
    };
    pub use crate::message::waiver::LeaseWaiver;
}

#[cfg(feature = "planted")]
pub mod planted {
    //! Known mistakes that tests switch on.

    pub use crate::planted::{Mistake, PLANTED};
}

#[cfg(feature = "testing")]
pub mod testing {
    //! Helpers for our own tests and examples.

    pub use crate::testing::divergence::{alter_checkpoint, newest_checkpoint};
    pub use crate::testing::ledger::Ledger;
    #[cfg(feature = "store")]
    pub use crate::testing::sim::cluster::tail_of_mutations;
}

#[cfg(feature = "tls")]
pub mod tls {
    //! TLS for the other ports of a server.

    pub use crate::transport::tls::acceptor::Acceptor;
    pub use crate::transport::tls::certificate::CertificateInfo;
    pub use crate::transport::tls::config::{client_config, default_provider, describe, describe_chain, server_config};
}

pub mod text {
    //! Decodes text files as editors and shells save them.

    pub use crate::text::{TextError, decode, decode_utf8};
}
