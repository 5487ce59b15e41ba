//! Selects connections for `CLIENT KILL` and `CLIENT LIST`, by the filters of Redis and Valkey.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use kv_node_resp::parse_integer;

use crate::clients::connections::{Connection, is_subscriber};
use crate::clients::list::flags;
use crate::command::spec::{Argument, CommandError, quote};
use crate::users::acl::Users;

const TYPES: &[Argument] = &[
    Argument::word("normal", "NORMAL"),
    Argument::word("master", "MASTER"),
    Argument::word("primary", "PRIMARY"),
    Argument::word("slave", "SLAVE"),
    Argument::word("replica", "REPLICA"),
    Argument::word("pubsub", "PUBSUB"),
];

/// The filters, as `COMMAND DOCS` describes them.
pub(crate) const FILTERS: &[Argument] = &[
    Argument::one_of("client-type", TYPES).after("TYPE").optional(),
    Argument::integer("client-id").after("ID").optional_multiple(),
    Argument::string("username").after("USER").optional(),
    Argument::string("addr").after("ADDR").optional(),
    Argument::string("laddr").after("LADDR").optional(),
    Argument::one_of("skipme", &[Argument::word("yes", "YES"), Argument::word("no", "NO")]).after("SKIPME").optional(),
    Argument::integer("maxage").after("MAXAGE").optional(),
    Argument::string("name").after("NAME").optional(),
    Argument::integer("idle").after("IDLE").optional(),
    Argument::string("flags").after("FLAGS").optional(),
    Argument::string("lib-name").after("LIB-NAME").optional(),
    Argument::string("lib-ver").after("LIB-VER").optional(),
    Argument::integer("db").after("DB").optional(),
    Argument::string("capa").after("CAPA").optional(),
    Argument::string("ip").after("IP").optional(),
    Argument::one_of("not-client-type", TYPES).after("NOT-TYPE").optional(),
    Argument::integer("not-client-id").after("NOT-ID").optional_multiple(),
    Argument::string("not-username").after("NOT-USER").optional(),
    Argument::string("not-addr").after("NOT-ADDR").optional(),
    Argument::string("not-laddr").after("NOT-LADDR").optional(),
    Argument::string("not-name").after("NOT-NAME").optional(),
    Argument::string("not-flags").after("NOT-FLAGS").optional(),
    Argument::string("not-lib-name").after("NOT-LIB-NAME").optional(),
    Argument::string("not-lib-ver").after("NOT-LIB-VER").optional(),
    Argument::integer("not-db").after("NOT-DB").optional(),
    Argument::string("not-capa").after("NOT-CAPA").optional(),
    Argument::string("not-ip").after("NOT-IP").optional(),
];

type Test<'a> = Box<dyn Fn(&Connection) -> bool + 'a>;

/// The connections that pass all tests.
pub(crate) struct Filter<'a> {
    tests: Vec<Test<'a>>,
    pub(crate) spares_caller: bool,
    /// The ids that it names. If there are any, no other connection passes.
    pub(crate) ids: Vec<u64>,
    pub(crate) names_address: bool,
    pub(crate) names_user: bool,
}

impl<'a> Filter<'a> {
    fn of_address(address: &'a Bytes) -> Self {
        let test: Test<'a> = Box::new(move |one| one.endpoints.client == *address);
        Filter { tests: vec![test], spares_caller: false, ids: Vec::new(), names_address: true, names_user: false }
    }

    /// The arguments of `CLIENT KILL`. Its old form has only an address.
    pub(crate) fn of_kill(options: &'a [Bytes], users: &Users) -> Result<Self, CommandError> {
        match options {
            [address] => Ok(Filter::of_address(address)),
            options => Filter::parse(options, users, true),
        }
    }

    pub(crate) fn parse(mut options: &'a [Bytes], users: &Users, spares_caller: bool) -> Result<Self, CommandError> {
        let mut filter =
            Filter { tests: Vec::new(), spares_caller, ids: Vec::new(), names_address: false, names_user: false };
        while let Some(name) = options.split_off_first() {
            let value = options.split_off_first().ok_or(CommandError::Syntax)?;
            let name = name.to_ascii_uppercase();
            let (name, is_negated) = name.strip_prefix(b"NOT-").map_or((&name[..], false), |name| (name, true));
            let test: Test<'a> = match name {
                b"SKIPME" | b"MAXAGE" | b"IDLE" if is_negated => return Err(CommandError::Syntax),
                b"SKIPME" if value.eq_ignore_ascii_case(b"YES") || value.eq_ignore_ascii_case(b"NO") => {
                    filter.spares_caller = value.eq_ignore_ascii_case(b"YES");
                    continue;
                }
                b"ID" => {
                    let first = id_of(value).ok_or(CommandError::other("ERR client-id should be greater than 0"))?;
                    let others: Vec<u64> = options.iter().map_while(|id| id_of(id)).collect();
                    options = &options[others.len()..];
                    if !is_negated {
                        filter.ids = [&[first][..], &others].concat();
                    }
                    Box::new(move |one| one.id == first || others.contains(&one.id))
                }
                _ => test_of(name, value, users)?,
            };
            filter.names_address |= name == b"ADDR" && !is_negated;
            filter.names_user |= name == b"USER" && !is_negated;
            filter.tests.push(Box::new(move |one| test(one) != is_negated));
        }
        Ok(filter)
    }

    pub(crate) fn matches(&self, connection: &Connection) -> bool {
        self.tests.iter().all(|test| test(connection))
    }
}

fn test_of<'a>(name: &[u8], value: &'a Bytes, users: &Users) -> Result<Test<'a>, CommandError> {
    let seconds =
        |what| id_of(value).ok_or_else(|| CommandError::other(format!("ERR {what} is not an integer or out of range")));
    Ok(match name {
        b"TYPE" => {
            let wanted = subscribers(value)?;
            Box::new(move |one| wanted == Some(is_subscriber(one)))
        }
        b"ADDR" => Box::new(move |one| one.endpoints.client == *value),
        b"LADDR" => Box::new(move |one| one.endpoints.local == *value),
        b"IP" => Box::new(move |one| {
            one.endpoints.client.rsplit_once(':').is_some_and(|(host, _)| host.trim_matches(['[', ']']) == *value)
        }),
        b"USER" if users.get(value).is_some() => Box::new(move |one| one.names().user == *value),
        b"USER" => return Err(CommandError::other(format!("ERR No such user '{}'", quote(value, 128)))),
        b"NAME" => Box::new(move |one| one.names().name.as_ref() == Some(value)),
        b"LIB-NAME" => Box::new(move |one| one.names().library == *value),
        b"LIB-VER" => Box::new(move |one| one.names().library_version == *value),
        b"FLAGS" => Box::new(move |one| value.iter().all(|flag| flags(one).as_bytes().contains(flag))),
        b"CAPA" if value == "r" => Box::new(|one| one.activity.follows_redirects.load(Relaxed)),
        b"DB" => {
            let database = parse_integer(value).ok_or(CommandError::NotAnInteger)?;
            Box::new(move |one| i64::from(one.activity.database.load(Relaxed)) == database)
        }
        b"MAXAGE" => {
            let least = seconds("maxage")?;
            Box::new(move |one| one.age().as_secs() >= least)
        }
        b"IDLE" => {
            let least = seconds("idle")?;
            Box::new(move |one| one.idle().as_secs() >= least)
        }
        _ => return Err(CommandError::Syntax),
    })
}

/// Whether `kind` selects subscribers, or all other connections. `None` for types that no
/// connection here has, because nodes do not replicate over client connections.
fn subscribers(kind: &Bytes) -> Result<Option<bool>, CommandError> {
    match &kind.to_ascii_uppercase()[..] {
        b"NORMAL" => Ok(Some(false)),
        b"PUBSUB" => Ok(Some(true)),
        b"MASTER" | b"PRIMARY" | b"REPLICA" | b"SLAVE" => Ok(None),
        _ => Err(CommandError::other(format!("ERR Unknown client type '{}'", quote(kind, 128)))),
    }
}

pub(crate) fn id_of(id: &[u8]) -> Option<u64> {
    parse_integer(id).and_then(|id| u64::try_from(id).ok()).filter(|id| *id > 0)
}
