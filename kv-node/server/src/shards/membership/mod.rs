//! Who belongs to a sharded cluster, and how a shard comes to serve slots in it.
//!
//! Each shard stores the [`Roster`] of its cluster, and the latest [`Claims`] to all slots. Both
//! only grow, and the shards merge them by [`gossip`]. A shard is known by the id of its Raft
//! cluster, which no wipe and no restore keeps. Its [`Stage`] follows from what it has stored:
//!
//! ```text
//!              all founders are new            no other shard has its slots
//!   New ----------------------------> Joining -----------------------------> Member
//!    |                                   ^                                   ^ |  ^
//!    |   Restored -----------------------+                                   | |  | all shards are
//!    |      all others are restored, or a member                             | |  | running
//!    |      admits it, by itself or for shard admit                          | | Unidentified
//!    |                                                                       | |
//!    +--> NotAdded --- shard add --------------------------------------------+ |
//!    +--> Lost ------- shard assign -----------------------------------------+ |
//!    a cluster answers                                                       | |
//!                      Removed, Replaced --- shard add ----------------------+ |
//!                         ^                                                    |
//!                         +--- its seat has changed; it keeps its keys --------+
//! ```
//!
//! | file | job |
//! |---|---|
//! | [`joining`] | a shard without a seat looks for one |
//! | [`founding`] | new, restored or upgraded shards make a roster |
//! | [`confirm`] | a shard with a seat makes sure of its slots |
//! | [`seats`] | members add and remove shards |
//! | [`admission`] | a restored shard takes the place of its predecessor |
//! | [`strangers`], [`rivals`] | members report shards without a seat, and look for those that serve their slots |
//! | [`check_in`] | a node asks the other shards before it serves |
//! | [`unidentified`] | a cluster that release 0.1.3 has founded gets its id |
//!
//! [`Roster`]: crate::shards::ownership::Roster
//! [`Claims`]: crate::shards::ownership::Claims
//! [`Stage`]: crate::shards::ownership::Stage

pub(crate) mod admission;
pub(crate) mod check_in;
pub(super) mod confirm;
mod founding;
pub(super) mod gossip;
mod greeting;
pub(super) mod joining;
pub(super) mod rivals;
pub(crate) mod seats;
pub(crate) mod strangers;
pub(super) mod survey;
mod unidentified;

pub(super) use self::greeting::answer_greeting;

/// Why a cluster of [`unidentified`] shards refuses an order.
pub(super) const NO_ID: &str = "the cluster has no id yet: all its shards must run, and finish their upgrade";
