//! The results of ops that combine collections, kept from [`Store::prepare`](crate::Store::prepare)
//! until apply takes them.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use crate::storage::large::trees::Collection;

pub(crate) type Fingerprint = [u8; 32];

/// A result, until an op takes it.
type Built = (Fingerprint, Mutex<Option<Collection>>);

/// Keeps the results of [`Store::prepare`](crate::unstable::StoreExt::prepare) available until an
/// op takes them, or it is dropped.
#[derive(Debug)]
#[must_use]
pub struct Prepared {
    pub(crate) results: Vec<Arc<Built>>,
}

impl Prepared {
    /// Whether it keeps no result any more.
    pub fn is_empty(&self) -> bool {
        self.results.iter().all(|built| lock(&built.1).is_none())
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The prepared results, which a store shares with its forks.
#[derive(Debug, Default)]
pub(crate) struct Results {
    shared: Arc<Mutex<Vec<Weak<Built>>>>,
    /// Those that this store has built, if it prepares an op.
    pub(crate) own: Option<Vec<Arc<Built>>>,
    own_bytes: u64,
}

impl Results {
    pub(crate) fn share(&self) -> Results {
        Results { shared: Arc::clone(&self.shared), ..Results::default() }
    }

    /// A store that prepares an op leaves the result where it is.
    pub(crate) fn take(&self, fingerprint: Fingerprint) -> Option<Collection> {
        let all: Vec<_> = lock(&self.shared).iter().filter_map(Weak::upgrade).collect();
        all.iter()
            .filter(|built| built.0 == fingerprint)
            .find_map(|built| if self.own.is_some() { lock(&built.1).clone() } else { lock(&built.1).take() })
    }

    /// A transaction may replace its results again and again. So no more of them are kept than its
    /// state, which has `state_bytes`, could hold.
    pub(crate) fn keep(&mut self, fingerprint: Fingerprint, result: &Collection, state_bytes: u64) {
        let Some(own) = self.own.as_mut().filter(|_| self.own_bytes <= state_bytes) else { return };
        let built = Arc::new((fingerprint, Mutex::new(Some(result.clone()))));
        let mut shared = lock(&self.shared);
        shared.retain(|other| other.strong_count() > 0);
        shared.push(Arc::downgrade(&built));
        own.push(built);
        self.own_bytes += result.size_bytes();
    }
}
