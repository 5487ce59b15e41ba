//! The methods with which every kind of store makes the handles of its collections.

/// Defines them within an `impl` of a [`Runner`](crate::collections::Runner). A trait would do, but
/// programs would have to import it.
#[doc(hidden)]
#[macro_export]
macro_rules! collection_accessors {
    () => {
        /// The list of a key: see [`collections`](crate::collections).
        pub fn list(&self, key: impl AsRef<[u8]>) -> $crate::collections::List<Self> {
            $crate::collections::Collection::new(self.clone(), key, $crate::collections::kind::List)
        }

        /// The hash of a key.
        pub fn hash(&self, key: impl AsRef<[u8]>) -> $crate::collections::Hash<Self> {
            $crate::collections::Collection::new(self.clone(), key, $crate::collections::kind::Hash)
        }

        /// The set of a key.
        pub fn set(&self, key: impl AsRef<[u8]>) -> $crate::collections::Set<Self> {
            $crate::collections::Collection::new(self.clone(), key, $crate::collections::kind::Set)
        }

        /// The sorted set of a key.
        pub fn sorted_set(&self, key: impl AsRef<[u8]>) -> $crate::collections::SortedSet<Self> {
            $crate::collections::Collection::new(self.clone(), key, $crate::collections::kind::SortedSet)
        }

        /// The stream of a key.
        pub fn stream(&self, key: impl AsRef<[u8]>) -> $crate::collections::Stream<Self> {
            $crate::collections::Collection::new(self.clone(), key, $crate::collections::kind::Stream)
        }

        /// The JSON document of a key.
        pub fn document(&self, key: impl AsRef<[u8]>) -> $crate::collections::Document<Self> {
            $crate::collections::Collection::new(self.clone(), key, $crate::collections::kind::Document)
        }

        /// The job queue of a key. A job that is not acknowledged within `visibility_timeout` is
        /// delivered again; all workers should use the same one.
        pub fn queue(
            &self,
            key: impl AsRef<[u8]>,
            visibility_timeout: ::std::time::Duration,
        ) -> $crate::collections::Queue<Self> {
            let kind = $crate::collections::kind::Queue { visibility_timeout };
            $crate::collections::Collection::new(self.clone(), key, kind)
        }
    };
}
