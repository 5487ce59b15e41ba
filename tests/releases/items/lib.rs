//! Links to every public item of earlier releases. `cargo doc` resolves them in today's crates, and
//! fails with "unresolved link" if one no longer exists. Then add the old name again, as a
//! hidden one beside the new one:
//!
//! ```text
//! #[deprecated(note = "use `Settings`")]
//! #[doc(hidden)]
//! pub type Options = Settings;
//!
//! #[deprecated(note = "use `settings`")]
//! #[doc(hidden)]
//! pub fn options(&self) -> &Settings {
//!     self.settings()
//! }
//! ```
//!
//! For a renamed trait, write `pub use Storage as Log`. A field or variant cannot have two names,
//! so it keeps its name. It may be deprecated.
//!
//! The lists are never changed. After `cargo doc --workspace --no-deps`, `list.sh` prints the list
//! for a new release. It has only the documented items. A link also resolves to a hidden item, so
//! each earlier list still protects what its release documented: never drop one for a newer list.

#![forbid(unsafe_code)]

#[doc = include_str!("../31b17bd/items.md")]
pub mod release_31b17bd {}

#[doc = include_str!("../18e0686/items.md")]
pub mod release_18e0686 {}

#[doc = include_str!("../70b3a89b/items.md")]
pub mod release_70b3a89b {}

#[doc = include_str!("../6d95db43/items.md")]
pub mod release_6d95db43 {}

#[doc = include_str!("../afaa303f/items.md")]
pub mod release_afaa303f {}

#[doc = include_str!("../19b04c3e/items.md")]
pub mod release_19b04c3e {}
