//! The messages between nodes, once a connection is open.
//!
//! | message | from | to | asks or tells |
//! |---|---|---|---|
//! | PreVote | a node that hears no leader | voters | would you elect me? |
//! | RequestVote | candidate | voters | vote for me |
//! | TimeoutNow | leader | a voter | start an election at once |
//! | AppendEntries | leader | members | entries, commit index, heartbeat |
//! | CommitGrant | leader | a voter whose clients wait | commit these entries once you have them on disk |
//! | InstallSnapshot | leader | a member that is far behind | a piece of a checkpoint |
//! | HeldBlocks | a member that is far behind | leader | blocks that I have already |
//! | Marked | follower | leader | my state hash at a mark |
//! | FetchEntries | a node with a corrupt log | any node | entries that my log has lost |
//! | ReadIndex | follower | leader | which index must I apply before I read? |
//! | Forward | follower | leader | propose these commands |
//! | Introduce | any node | any node | my state machine's level; what do you know of my disk? |
//! | Call | any node | any node | a request of my program to yours |
//! | ChangeMember | any node | leader | make this node a voter, a learner or no member; or how far has it caught up? |
//! | ReadClock | any node | any node | what is your clock, and what do you know of the true time? |
//! | Removed | any node | a removed node | you are no longer a member |
//!
//! Each but TimeoutNow, CommitGrant, HeldBlocks, Marked, Forward and Removed has an answer,
//! `...Reply`. That to ChangeMember is a CallReply.
//!
//! A driver passes a [`Message`] on whole, and [`codec`](crate::codec) encodes it. Any release may
//! change the contents of its variants.

mod accessors;
mod constructors;
pub(crate) mod driver;
pub(crate) mod raft;
pub(crate) mod waiver;

pub use self::driver::Removed;
pub(crate) use self::driver::*;
pub(crate) use self::raft::*;
pub use self::raft::{InstallSnapshot, Message, Proposal};
pub(crate) use self::waiver::LeaseWaiver;
