//! Serves the clients of `kv-node proxy`, so that their connections outlive this node.
//!
//! Such a client is *attached* to the leader, for one term. Its session is an ordinary one, with
//! these additions:
//!
//! 1. **Each write is executed in that term or never.** Every node keeps the outcome of an op, and
//!    the receipt of a job, which has its reply.
//! 2. **Each output has a token.** It says where in the input the next leader begins, and
//!    which requests have been answered. The proxy also keeps the state at that place.
//! 3. **A write waits until the proxy has all earlier replies,** except the small ones that are
//!    kept with it. Otherwise a read that runs again could see it. A long pipeline is split where
//!    its [allowance](attachment::allowances) ends, so that the nodes can keep its
//!    outcomes.
//! 4. **Where another client would get `CLUSTERDOWN` or `UNKNOWN`, the link ends.**
//!
//! The next leader makes sure that no earlier write can still be executed, restores the state, and
//! [replays](batch) the input. If it cannot be sure of a reply, it closes the
//! connection. Decisions 49 and 53 in `docs/decisions` have the reasons, and `attachment::ports`
//! has the rules for shards.
//!
//! The rest of the server meets the proxy at these points:
//!
//! | who | calls | for |
//! |---|---|---|
//! | a session | [`session::serve`], [`session::Proxied`] | the start of a link; its frames, before and after each batch |
//! | a batch | [`batch::Replay`] | the known result of each request; the owner of each op; the allowance |
//! | handlers | [`planning`] | whether a write is an op or a job |
//! | other tasks | [`attachment::Attachment`] | the term and the request of a client; ending its link |
//! | other nodes | [`recall`], [`messages`] | the results and messages that they lack |
//! | operators | [`registry`], [`succession`] | which proxies there are, and which cluster they follow |

pub(crate) mod attachment;
pub(crate) mod batch;
pub(crate) mod messages;
pub(crate) mod planning;
pub(crate) mod recall;
pub(crate) mod registry;
pub(crate) mod session;
pub(crate) mod succession;
