//! What a backup, or a state from an archive, says of the users of its cluster.

use kv_server::unstable::auth::users::SETTING;
use kv_server::unstable::replication::settings::NO_USERS_MARK;
use kv_store::ReadView;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cli) enum SavedUsers {
    Included,
    /// The cluster had only the initial user `default`.
    NoneDefined,
    /// The cluster may have had users.
    Missing,
}

impl SavedUsers {
    pub(in crate::cli) fn of_backup(state: &ReadView) -> SavedUsers {
        match SavedUsers::of_archive(state) {
            SavedUsers::NoneDefined if state.setting(NO_USERS_MARK).is_none() => SavedUsers::Missing,
            users => users,
        }
    }

    /// An archive has all settings, so it needs no mark.
    pub(in crate::cli) fn of_archive(state: &ReadView) -> SavedUsers {
        if state.setting(SETTING).is_some() { SavedUsers::Included } else { SavedUsers::NoneDefined }
    }

    /// The value in JSON.
    pub(super) fn name(self) -> &'static str {
        match self {
            SavedUsers::Included => "included",
            SavedUsers::NoneDefined => "none",
            SavedUsers::Missing => "missing",
        }
    }

    pub(super) fn text(self) -> &'static str {
        match self {
            SavedUsers::Included => "included, with their password hashes",
            SavedUsers::NoneDefined => "none: the cluster had none",
            SavedUsers::Missing => "not included",
        }
    }
}
