//! Changes of the users, which go through the log.

use bytes::Bytes;
use kv_node_resp::{Frame, FrameExt};
use kv_store::{Op, Outcome, Space};

use super::Access;
use crate::command::spec::{Catalog, CommandError};
use crate::replication::errors::{self, reply_to_write};
use crate::users::acl::{DEFAULT_USER, SETTING, Users};
use crate::users::audit::log_change;
use crate::users::login::Login;

/// The reply to a change of users.
pub(crate) type Changed = Result<Frame, CommandError>;

const NO_ADMIN: &str = "ERR this would leave no user who can manage users: first give another user who can log in \
     permission to run ACL SETUSER; nothing was changed";

/// Changes the users as `change` says, on behalf of this login, which has sent this request. It may
/// be called several times, if others change them meanwhile.
pub(crate) async fn change(
    access: &Access,
    login: &Login,
    request: &[Bytes],
    change: impl Fn(&mut Users) -> Changed,
) -> Frame {
    replicate(access, &login.user, |users| {
        // The login or the right to do this may have been taken away since the request came.
        login.check(access, users, request)?;
        change(users)
    })
    .await
}

/// The same on behalf of the owner of the data directory, who needs no login.
pub(super) async fn change_as_owner(access: &Access, change: impl Fn(&mut Users) -> Changed) -> Frame {
    replicate(access, b"(reset-admin)", change).await
}

async fn replicate(access: &Access, by: &[u8], change: impl Fn(&mut Users) -> Changed) -> Frame {
    loop {
        if let Err(error) = access.replication.backend.barrier().await {
            return errors::read_error(&access.replication, error);
        }
        let users = access.reload_rules();
        match attempt(access, &users, by, &change).await {
            Ok(Some(reply)) => return reply,
            Ok(None) => {}
            Err(refusal) => return refusal,
        }
    }
}

/// Returns `None` if others have changed the users meanwhile.
async fn attempt(
    access: &Access,
    users: &Users,
    by: &[u8],
    change: impl Fn(&mut Users) -> Changed,
) -> Result<Option<Frame>, Frame> {
    let mut changed = users.clone();
    let reply = change(&mut changed).map_err(CommandError::into_frame)?;
    if changed == *users {
        return Ok(Some(reply));
    }
    if access.has_fixed_users {
        return Err(Frame::error("ERR an embedded server has no users: its program sets the password"));
    }
    if !changed.can_be_changed(access.catalog, access.passwords.is_some()) {
        return Err(Frame::error(NO_ADMIN));
    }
    let text = changed.encode();
    // No node would let anyone in whose users it cannot read.
    if users.decode_next(access.catalog, users.version, &text).as_ref() != Some(&changed) {
        return Err(Frame::error("ERR these rules cannot be stored; nothing was changed"));
    }
    let op = Op::SetSetting { name: SETTING, value: Some(&text), is_rule: true };
    let op = op.encode().map_err(|error| CommandError::from(error).into_frame())?;
    let outcome = access.replication.submit(vec![op.into()], users.version).await.remove(0);
    if outcome.as_ref().is_err_and(Frame::is_unknown) {
        log_change(users, &changed, by, false);
    }
    match outcome? {
        Outcome::Done => {
            access.reload_rules();
            log_change(users, &changed, by, true);
            Ok(Some(reply))
        }
        Outcome::OtherRules => Ok(None),
        Outcome::TooLarge => {
            Err(Frame::error("ERR the users would exceed their total size limit; nothing was changed"))
        }
        refused => Err(reply_to_write(refused)),
    }
}

impl Users {
    /// Whether someone can log in and change the users.
    fn can_be_changed(&self, catalog: &Catalog, has_password_file: bool) -> bool {
        let command = catalog.find_any(b"acl|setuser").expect("it is in the table");
        let request = ["acl", "setuser", "a"].map(|word| Bytes::from_static(word.as_bytes()));
        self.iter().any(|(name, user)| {
            let has_password = !user.passwords.is_empty() || has_password_file && &name[..] == DEFAULT_USER;
            user.is_on && (user.needs_no_password || has_password) && user.check(command, &request, Space::ZERO).is_ok()
        })
    }
}
