//! What differs between operating systems: the clock of leases, priorities, disk space and TCP.

use std::fs::File;
use std::io;
use std::time::Duration;

use kv_wal::unstable::is_linux;

/// A background thread gets a third of the time of another one that wants the same processor.
const BACKGROUND_NICE: i32 = 5;

/// Time since a fixed moment. On Linux and macOS this clock goes on while the machine sleeps,
/// because a lease must expire then. `Instant` stops on both.
pub(crate) fn monotonic() -> Duration {
    cfg_select! {
        target_vendor = "apple" => {
            // This is `mach_continuous_time`. `CLOCK_MONOTONIC` is derived from the wall clock.
            let clock = nix::time::ClockId::from_raw(nix::libc::CLOCK_MONOTONIC_RAW);
            clock.now().expect("macOS has had this clock since 10.12").into()
        }
        any(target_os = "linux", target_os = "android") => {
            let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
            Duration::new(now.tv_sec.unsigned_abs(), now.tv_nsec.unsigned_abs() as u32)
        }
        _ => {
            use std::sync::LazyLock;
            use std::time::Instant;

            static BEGUN: LazyLock<Instant> = LazyLock::new(Instant::now);
            BEGUN.elapsed()
        }
    }
}

/// Lets the other threads run before this one, if there are too few processors.
pub(crate) fn lower_priority() {
    // On other systems, this call would slow down the whole process.
    if is_linux() {
        // If it fails, the work is done all the same.
        let _ = rustix::process::nice(BACKGROUND_NICE);
    }
}

/// Gives an empty file this length, and allocates its disk space without writing it.
pub(crate) fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    cfg_select! {
        // On macOS, this is `F_PREALLOCATE` and `ftruncate`.
        any(target_os = "linux", target_os = "android", target_vendor = "apple") => {
            Ok(rustix::fs::fallocate(file, rustix::fs::FallocateFlags::empty(), 0, bytes)?)
        }
        _ => {
            let _ = (file, bytes);
            Err(io::ErrorKind::Unsupported.into())
        }
    }
}

/// Ends the connection if sent data is not acknowledged in time. Other systems keep their own,
/// longer limit.
#[cfg(feature = "tcp")]
#[cfg_attr(not(target_os = "linux"), expect(unused_variables, reason = "only Linux has the option"))]
pub(crate) fn limit_unacknowledged(socket: &socket2::Socket, time: Duration) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    if is_linux() {
        socket.set_tcp_user_timeout(Some(time))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn the_clock_of_leases_is_not_slow() {
        let before = monotonic();
        thread::sleep(Duration::from_millis(20));
        assert!(monotonic() - before >= Duration::from_millis(19));
    }

    #[test]
    fn a_background_thread_leaves_the_priority_of_the_others() {
        let priority = || rustix::process::getpriority_process(None).expect("it is our own");
        let before = priority();
        thread::spawn(lower_priority).join().expect("it ends");
        assert_eq!(priority(), before);
    }
}
