//! What only kv-node needs. Any release may change or remove these items.

pub use crate::driver::caller::{Caller, has_caller_given_up, on_behalf_of};
pub use crate::driver::error::EntriesError;
pub use crate::driver::handle::archive::{log_bytes_after, set_copier_alive};
pub use crate::driver::handle::clock::{clock_ms_for, time_ahead_ms};
pub use crate::driver::handle::intake::intake_of;
pub use crate::driver::handle::leadership::begin_shutdown;
pub use crate::driver::handle::log_end::LogEnd;
pub use crate::driver::handle::log_lock::LogLock;
pub use crate::driver::handle::owned::{OwnedCommand, notes_of, write_owned};
pub use crate::driver::intake::{Announcement, Intake};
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
pub use crate::store::{Applied, Feed, FeedCause, FeedItem, Tail, TailError};
#[cfg(feature = "tcp")]
pub use crate::transport::dialer::Dialer;
#[cfg(feature = "tls")]
pub use crate::transport::tls::{acceptor::Acceptor, config::default_provider};

pub mod text {
    //! Decodes text files as editors and shells save them.

    pub use crate::text::{TextError, decode, decode_utf8};
}
