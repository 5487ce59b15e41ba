//! What the server asks the operating system about its sockets.

use std::os::fd::AsFd;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::retry_on_intr;

/// The event of a socket whose peer has closed its sending side.
#[cfg(any(target_os = "linux", target_os = "android"))]
const PEER_CLOSED: PollFlags = PollFlags::RDHUP;
#[cfg(not(any(target_os = "linux", target_os = "android")))]
const PEER_CLOSED: PollFlags = PollFlags::HUP;

/// Whether the peer has closed at least its sending side, even if unread input comes before that.
pub(crate) fn has_peer_closed(socket: impl AsFd) -> bool {
    events(socket).intersects(PEER_CLOSED | PollFlags::HUP | PollFlags::ERR)
}

/// Whether connections wait to be accepted.
pub fn has_backlog(listener: impl AsFd) -> bool {
    events(listener).contains(PollFlags::IN)
}

/// Whether a socket that does not listen can share its address with one that does.
#[cfg(feature = "testing")]
pub(crate) fn can_share_address() -> bool {
    kv_wal::unstable::is_linux()
}

/// Asks the kernel, because what the runtime knows is outdated after a pause.
fn events(socket: impl AsFd) -> PollFlags {
    let mut sockets = [PollFd::new(&socket, PollFlags::IN | PEER_CLOSED)];
    match retry_on_intr(|| poll(&mut sockets, Some(&Timespec::default()))) {
        Ok(_) => sockets[0].revents(),
        Err(_) => PollFlags::empty(),
    }
}
