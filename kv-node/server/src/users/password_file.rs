//! Refuses the changes of the user `default` that are meant to revoke the password of the node's
//! file. No command can do that, and an `OK` would let the operator believe it.

use bytes::Bytes;
use kv_node_util::hex::parse_hash;

use super::Access;
use crate::command::spec::CommandError;
use crate::users::acl::{DEFAULT_USER, hash_of};

const REFUSAL: &str = "ERR the password of --password-file would stay valid, so nothing was changed. To replace it, edit that \
    file on every node, and then run CLIENT KILL USER default (see Change the password in docs/security.md). ACL SETUSER \
    default >PASSWORD adds a second password, and ACL SETUSER default off refuses all";

impl Access {
    /// Fails if these rules for this user are meant to revoke a password that would stay valid.
    /// That includes a user that they turn off, which would get the password back with `on`.
    pub(crate) fn expect_revocable(&self, name: &[u8], rules: &[Bytes]) -> Result<(), CommandError> {
        let file = self.passwords.as_ref().filter(|_| name == DEFAULT_USER && !self.has_fixed_users);
        let Some(file) = file else { return Ok(()) };
        let revokes = |rule: &Bytes| {
            removes_all_passwords(rule) || removed_hash(rule).is_some_and(|hash| file.accept_hash(&hash))
        };
        if rules.iter().any(revokes) { Err(CommandError::other(REFUSAL)) } else { Ok(()) }
    }
}

fn removed_hash(rule: &[u8]) -> Option<[u8; 32]> {
    match rule {
        [b'<', password @ ..] => Some(hash_of(password)),
        [b'!', hash @ ..] => parse_hash(hash),
        _ => None,
    }
}

fn removes_all_passwords(rule: &[u8]) -> bool {
    ["reset", "resetpass", "nopass"].iter().any(|word| rule.eq_ignore_ascii_case(word.as_bytes()))
}
