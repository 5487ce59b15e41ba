//! Counts the listeners and blocks that this thread visits, for tests that limit the cost of an
//! entry.

#[cfg(test)]
thread_local! {
    static COUNT: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

/// Counts one visit. It does nothing outside of tests.
pub(in crate::store) fn note() {
    #[cfg(test)]
    COUNT.set(COUNT.get() + 1);
}

/// The number of visits during `work`.
#[cfg(test)]
pub(in crate::store) fn during<T>(work: impl FnOnce() -> T) -> u64 {
    let before = COUNT.get();
    work();
    COUNT.get() - before
}
