//! What only our other crates need. Any release may change or remove these items.

pub use crate::backoff::Backoff;
pub use crate::limit::take_within;
pub use crate::system::is_linux;
#[cfg(all(unix, feature = "file"))]
pub use crate::{scan::refused_segment, system::files::forget_cached};

#[cfg(unix)]
pub mod directory {
    //! Creates and syncs directories as the log does.

    pub use crate::directory::{create, is_private, make_private, sync};
}

#[cfg(feature = "planted")]
pub mod planted {
    //! Known mistakes that tests switch on.

    pub use crate::planted::{Mistake, PLANTED};
}

#[cfg(all(unix, feature = "testing"))]
pub mod testing {
    //! What fuzz targets and simulators share with this crate's tests.

    pub use crate::exercise::{exercise, reseal};
    pub use crate::simulated_disk::random;
}
