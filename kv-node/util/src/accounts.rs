//! The local accounts of the machine, and which of them can read a file.

use std::collections::BTreeSet;
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The id of root, and of its group.
pub const ROOT: u32 = 0;

/// A line of `/etc/passwd`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Account {
    /// Its login name.
    pub name: String,
    /// Its id.
    pub user: u32,
    /// Its primary group.
    pub group: u32,
}

/// The local accounts whose primary group is this one.
pub fn with_primary_group(group: u32) -> Vec<Account> {
    accounts_in(&fs::read_to_string("/etc/passwd").unwrap_or_default(), group)
}

fn accounts_in(passwd: &str, group: u32) -> Vec<Account> {
    let account = |line: &str| {
        let [name, _, user, group, ..] = line.split(':').collect::<Vec<_>>()[..] else { return None };
        Some(Account { name: name.to_owned(), user: user.parse().ok()?, group: group.parse().ok()? })
    };
    passwd.lines().filter_map(account).filter(|account| account.group == group).collect()
}

/// The accounts that the text of `/etc/group` adds to a group.
fn members_in(groups: &str, group: u32) -> impl Iterator<Item = &str> {
    let lines = groups.lines().filter(move |line| line.split(':').nth(2).is_some_and(|id| id.parse() == Ok(group)));
    lines.filter_map(|line| line.split(':').nth(3)).flat_map(|names| names.split(',')).filter(|name| !name.is_empty())
}

/// Whether a group has several accounts beside root.
fn is_shared(group: u32) -> bool {
    let primary = with_primary_group(group);
    let groups = fs::read_to_string("/etc/group").unwrap_or_default();
    let names = primary.iter().map(|account| account.name.as_str()).chain(members_in(&groups, group));
    group != ROOT && names.filter(|name| *name != "root").collect::<BTreeSet<_>>().len() > 1
}

/// Whether a file is open to all accounts, or to a group of several, and so are all directories
/// above it.
pub fn is_readable_by_others(file: &Path) -> bool {
    const READ: u32 = 0o4;
    const ENTER: u32 = 0o1;
    let Ok(file) = file.canonicalize() else { return false };
    let allows = |path: &Path, permission: u32| {
        let to_group = |found: &Metadata| (found.mode() >> 3) & permission != 0 && is_shared(found.gid());
        path.metadata().is_ok_and(|found| found.mode() & permission != 0 || to_group(&found))
    };
    allows(&file, READ) && file.ancestors().skip(1).all(|dir| allows(dir, ENTER))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_has_the_accounts_of_both_files() {
        let passwd = "root:x:0:0::/root:/bin/sh\nkv:x:917:918::/:/bin/false\n+\na:x:1000:100::/:\nb:x:1001:100::/:\n";
        assert_eq!(accounts_in(passwd, 918), [Account { name: "kv".to_owned(), user: 917, group: 918 }]);
        assert_eq!([100, 5].map(|group| accounts_in(passwd, group).len()), [2, 0]);

        let groups = "kv:x:918:\nusers:x:100:c,d\n";
        assert_eq!([918, 100].map(|group| members_in(groups, group).collect::<Vec<_>>().join(" ")), ["", "c d"]);
    }
}
