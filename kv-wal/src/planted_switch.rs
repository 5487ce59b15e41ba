//! The switch with which tests plant a mistake. Each crate has its own list of mistakes.

/// Defines `PLANTED` and `is` for the type `Mistake` of the calling module. `PLANTED` exists only
/// under the given `cfg`. Otherwise `is` is the constant `false`, so no mistake is compiled.
#[doc(hidden)]
#[macro_export]
macro_rules! planted_switch {
    ($condition:meta) => {
        #[cfg($condition)]
        ::std::thread_local! {
            /// The mistake that the present thread makes.
            #[allow(unreachable_pub, reason = "public only where other crates switch it")]
            pub static PLANTED: ::std::cell::Cell<Option<Mistake>> = const { ::std::cell::Cell::new(None) };
        }

        /// Whether a mistake is switched on.
        pub(crate) fn is(mistake: Mistake) -> bool {
            #[cfg($condition)]
            let planted = PLANTED.get();
            #[cfg(not($condition))]
            let planted = None;
            planted == Some(mistake)
        }
    };
}
