//! The commands of `runbooks.md` and `backup.md`. Each test takes the ones that it needs.

use super::pages::Page;

pub(super) struct Runbooks {
    pub(super) check: String,
    pub(super) copy_back: String,
    pub(super) renew: String,
    pub(super) replace_disk: [String; 2],
    pub(super) replace_machine: [String; 2],
    pub(super) rename: [String; 2],
    pub(super) undo_flush: [String; 4],
    pub(super) set_aside: String,
    pub(super) restore: String,
    pub(super) add_empty_node: [String; 2],
    pub(super) declare_successor: String,
    pub(super) recover: String,
    pub(super) start_empty: String,
    pub(super) rebuild_setup: String,
}

pub(super) struct Backups {
    pub(super) back_up: String,
    pub(super) restore: String,
    pub(super) restore_keys: String,
    pub(super) verify_archive: String,
    pub(super) back_up_shards: String,
    pub(super) restore_shards: String,
}

impl Runbooks {
    pub(super) fn read() -> Runbooks {
        let mut page = Page::read("runbooks.md");
        let books = Runbooks {
            check: page.next("Check the result"),
            copy_back: page.next("Change a setting"),
            renew: page.next("Renew the certificates"),
            replace_disk: page.several("Replace a disk"),
            replace_machine: page.several("Replace a machine"),
            rename: page.several("Rename a host"),
            undo_flush: page.several("Undo a FLUSHALL"),
            set_aside: page.next("Restore to a time"),
            restore: page.next("Restore to a time"),
            add_empty_node: page.several("Add the empty nodes"),
            declare_successor: page.next("Let the clients return"),
            recover: page.next("Lose two nodes"),
            start_empty: page.next("Lose all disks"),
            rebuild_setup: page.next("Lose kv-setup"),
        };
        page.expect_end();
        books
    }
}

impl Backups {
    pub(super) fn read() -> Backups {
        let mut page = Page::read("backup.md");
        let backups = Backups {
            back_up: page.next("Backups"),
            restore: page.next("Restore a backup"),
            restore_keys: page.next("Restore keys into a running cluster"),
            verify_archive: page.next("Point-in-time recovery"),
            back_up_shards: page.next("Back up a sharded cluster"),
            restore_shards: page.next("Archive a sharded cluster"),
        };
        page.expect_end();
        backups
    }
}
