//! Ends a live import without losing a write.
//!
//! ```text
//! compare all keys -> catch up -> short pause -> drain -> long pause -> nothing written since? -> finish
//!                        ^                                                       | no: unpause
//!                        +-------------------------------------------------------+
//! ```
//!
//! A short pause can lapse, for example while the importer is stopped. So nothing depends on it:
//! only what is read under the long pause proves that the cluster has every write.

use std::time::{Duration, Instant};

use super::ImportArgs;
use super::behaviour::Plan;
use super::error::{Error, midway};
use super::pause::{ShortPause, defer_signals, pause_for_long, unpause};
use super::shards::Primary;
use super::source::Source;
use super::standby::Standby;
use super::target::Target;
use crate::cli::{print_error, print_line};

const ATTEMPTS_COUNT_MAX: u32 = 5;
/// A Redis that cannot be paused must take no write for this long.
const QUIET_TIME: Duration = Duration::from_secs(3);

/// A way to bring the writes of Redis into the cluster.
pub(super) trait Migration {
    /// How long a drain may keep Redis paused.
    const PAUSE_TIME_MAX: Duration;

    fn target(&mut self) -> &mut Target;

    /// Does the work that depends on the size of the data, and needs no pause.
    fn prepare(&mut self) -> Result<(), Error>;

    /// Gets so close to Redis that a drain is quick.
    fn approach(&mut self) -> Result<(), Error>;

    /// Applies the last writes of these primaries, and verifies them. Returns `false` if they have
    /// taken more. Unless they `are_paused`, their keys go on expiring.
    fn drain(&mut self, primaries: &mut [Primary], are_paused: bool) -> Result<bool, Error>;

    /// Whether Redis has taken no write since the drain.
    fn is_drained(&mut self, primaries: &mut [Primary]) -> Result<bool, Error>;

    fn finish(&mut self) -> Result<(), Error>;
}

/// `earlier` is from before the import was taken over.
pub(super) fn run<M: Migration>(
    migration: &mut M,
    args: &ImportArgs,
    source: &Source,
    mut earlier: Standby,
) -> Result<(), Error> {
    let unpaused = |error| match error {
        Error::TakenOver => error,
        _ => Error::Fatal(format!("the cutover has failed, and has not paused Redis: {}", midway(&error))),
    };
    migration.prepare().map_err(unpaused)?;
    for _ in 0..ATTEMPTS_COUNT_MAX {
        let mut standby = Standby::inspect(source, args.allow_failover).map_err(unpaused)?;
        standby.remember(&earlier);
        let mut plan = Plan::make(&mut standby.primaries, migration.target(), &args.keep_setting).map_err(unpaused)?;
        plan.begin(migration.target()).map_err(unpaused)?;
        migration.approach().map_err(unpaused)?;
        while standby.safe_at.is_some_and(|safe_at| Instant::now() < safe_at) {
            std::thread::sleep(Duration::from_millis(100));
            migration.approach().map_err(unpaused)?;
        }
        standby.reconnect(source).and_then(|()| standby.verify()).map_err(unpaused)?;
        if attempt(migration, source, &mut standby, &plan)? {
            return Ok(());
        }
        print_error("Redis has taken writes since the comparison");
        earlier = standby;
    }
    Err(unpaused(Error::fatal("Redis goes on taking writes: stop its clients, and repeat the cutover")))
}

/// Returns whether the cutover is complete. Otherwise Redis takes writes again, or will at once.
fn attempt<M: Migration>(
    migration: &mut M,
    source: &Source,
    standby: &mut Standby,
    plan: &Plan,
) -> Result<bool, Error> {
    let failed = |error: Error, is_free: bool| {
        let pause = if is_free { "Redis takes writes again" } else { "Redis stays paused until CLIENT UNPAUSE" };
        Error::Fatal(format!("the cutover has failed: {}. {pause}", midway(&error)))
    };
    let began = Instant::now();
    let pause =
        ShortPause::begin(source, &standby.primaries, M::PAUSE_TIME_MAX).map_err(|error| failed(error, true))?;
    let is_paused = pause.is_some();
    if is_paused {
        print_line("writes on Redis are paused");
    }
    let is_drained = migration.drain(&mut standby.primaries, is_paused).map_err(|error| failed(error, true))?;
    let still_written =
        || failed(Error::fatal("a client still writes to Redis: stop it, and repeat the cutover"), true);
    match (is_drained, is_paused) {
        (false, true) => return Ok(false),
        (false, false) => return Err(still_written()),
        (true, true) => {}
        (true, false) => std::thread::sleep(QUIET_TIME),
    }
    standby.reconnect(source).map_err(|error| failed(error, true))?;
    let signals = defer_signals();
    let extended = if is_paused { pause_for_long(&mut standby.primaries) } else { Ok(()) };
    drop(pause);
    let checked =
        extended.and_then(|()| Ok(migration.is_drained(&mut standby.primaries)? && standby.verify().map(|()| true)?));
    if !matches!(checked, Ok(true)) {
        // A cutover that has taken over may rely on the pause.
        let is_taken_over = matches!(checked, Err(Error::TakenOver)) || migration.target().is_taken_over();
        let is_free = !is_paused || !is_taken_over && unpause(source, &standby.primaries);
        return match checked {
            Ok(_) if !is_paused => Err(still_written()),
            Ok(_) if is_free => Ok(false),
            Ok(_) => Err(failed(Error::fatal("Redis has taken writes since the comparison"), false)),
            Err(error) => Err(failed(error, is_free)),
        };
    }
    // From here on, the cluster may have ended the import even if there is an error.
    migration.finish().map_err(|error| failed(error, !is_paused))?;
    if is_paused {
        let seconds = began.elapsed().as_secs_f64();
        print_line(format_args!(
            "{seconds:.2} s after the pause began; Redis stays paused for 24 hours, or until CLIENT UNPAUSE"
        ));
    }
    plan.complete(migration.target())?;
    print_line("the cutover is complete: point your clients at the cluster");
    // A signal that has waited must not turn the success into a failure.
    std::mem::forget(signals);
    Ok(true)
}
