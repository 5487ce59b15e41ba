//! Replaces the C library's clocks and random bytes on the thread of a simulation.
//!
//! The standard library, tokio and the server get their time and their randomness from these two
//! functions. So timers, the order of hash maps and the branches of `select!` all follow the seed,
//! also in code that knows nothing of the simulation.
//!
//! tokio also seeds each runtime from a counter of the process, so each seed runs in a process of
//! its own. The executor runs between the steps of other tasks, so races within a step are left to
//! the tests with real processes.
//!
//! | instead | why not |
//! |---|---|
//! | pass a clock and a hasher to all code | each new `Instant::now` or `HashMap` would silently break the repetition, and dependencies take no such argument |
//! | seed tokio with `tokio_unstable` | that flag applies to the whole build, and does not reach hash maps |
//! | a second runtime, such as madsim or turmoil | it has its own network and faults, beside those of kv-repl's simulator |

use std::cell::{Cell, RefCell};
use std::time::Duration;

use kv_repl::testing::sim::{CLOCK_BEGIN_MS, Random};
use libc::{c_int, c_uint, c_void, clockid_t, size_t, ssize_t, timespec};

/// The monotonic clock at the start of a run. Code may subtract from it, as on a real machine.
const UPTIME: Duration = Duration::from_secs(1_000_000);

thread_local! {
    /// The time since the start of the run, if this thread is simulated.
    static NOW: Cell<Option<Duration>> = const { Cell::new(None) };
    static RANDOM: RefCell<Option<Random>> = const { RefCell::new(None) };
}

/// Makes all randomness of this thread follow a seed. Hash maps take their keys once for each
/// thread, so the first call must come before the first map.
pub(crate) fn seed(seed: u64) {
    RANDOM.set(Some(Random::new(seed)));
    fastrand::seed(seed);
}

/// Stops the clocks of this thread at this time of the run.
pub(crate) fn set_time(now: Duration) {
    NOW.set(Some(now));
}

pub(crate) fn now() -> Duration {
    NOW.get().expect("this thread is simulated")
}

#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int {
    let Some(now) = NOW.get() else {
        // SAFETY: the system call has the contract of this function.
        return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) } as c_int;
    };

    let now = now + if clock == libc::CLOCK_REALTIME { Duration::from_millis(CLOCK_BEGIN_MS) } else { UPTIME };
    // SAFETY: the caller passes a pointer that is valid for a write.
    unsafe { time.write(timespec { tv_sec: now.as_secs() as _, tv_nsec: now.subsec_nanos() as _ }) };
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut c_void, bytes: size_t, flags: c_uint) -> ssize_t {
    RANDOM.with_borrow_mut(|random| {
        let Some(random) = random else {
            // SAFETY: the system call has the contract of this function.
            return unsafe { libc::syscall(libc::SYS_getrandom, buffer, bytes, flags) } as ssize_t;
        };

        for offset in 0..bytes {
            // SAFETY: the caller passes a buffer of so many bytes.
            unsafe { buffer.cast::<u8>().add(offset).write(random.draw() as u8) };
        }
        bytes as ssize_t
    })
}
