//! The kinds of calls between the nodes of a cluster.
//!
//! The first byte says what a call is. These bytes never change, because nodes of two releases call
//! each other. An unknown call is answered with no bytes. 4 and 32 are the versions of
//! [jobs](crate::jobs::wire), and 1 was one.

pub(crate) const KILL_SCRIPT: u8 = 0;
pub(crate) const LOG_POSITIONS: u8 = 2;
pub(crate) const OVERVIEW: u8 = 3;
pub(crate) const CURSOR: u8 = 5;
pub(crate) const PRESENCE: u8 = 6;
pub(crate) const CLIENT_LIST: u8 = 7;
pub(crate) const FAILOVER: u8 = 12;
pub(crate) const KEY_USES: u8 = 16;
pub(crate) const PREPARE: u8 = 17;
pub(crate) const COMMITTED_BEFORE: u8 = 18;
pub(crate) const HEALTH: u8 = 19;
pub(crate) const FIRST_VALUE: u8 = 20;
pub(crate) const FIGURES: u8 = 25;
pub(crate) const STOPPING: u8 = 26;
pub(crate) const FIRST_SETTINGS: u8 = 27;
pub(crate) const CLIENT_KILL: u8 = 28;
pub(crate) const KEPT_NOTES: u8 = 29;
pub(crate) const KEPT_MESSAGES: u8 = 30;
pub(crate) const GIVEN_OPTIONS: u8 = 33;
pub(crate) const DECIDE_OPTIONS: u8 = 34;
pub(crate) const CLOSED_ATTACHMENTS: u8 = 35;
pub(crate) const HEADROOM: u8 = 36;
