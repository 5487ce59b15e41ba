//! `CLIENT TRACKING` and its like: see [`tracking`](crate::pubsub::tracking).

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use kv_node_resp::Frame;

use super::client::{can_see, is_on};
use crate::command::Action;
use crate::command::args::{Arguments, Keyword};
use crate::command::blocked::copies;
use crate::command::spec::{Argument, CommandError, Flags, Group, Request, Spec};
use crate::node::client::Client;
use crate::pubsub::tracking::{Cache, Mode, Tracking};

/// Most prefixes of a connection. Each is compared with each key that changes.
const PREFIXES_COUNT_MAX: usize = 1000;

pub(super) const ARGUMENTS: &[Argument] = &[
    Argument::one_of("status", &[Argument::word("on", "ON"), Argument::word("off", "OFF")]),
    Argument::integer("client-id").after("REDIRECT").optional(),
    Argument::string("prefix").after("PREFIX").repeated_option(),
    Argument::word("bcast", "BCAST").optional(),
    Argument::word("optin", "OPTIN").optional(),
    Argument::word("optout", "OPTOUT").optional(),
    Argument::word("noloop", "NOLOOP").optional(),
];

#[derive(Default)]
struct Options {
    redirect: Option<u64>,
    prefixes: Vec<Bytes>,
    broadcast: bool,
    opt_in: bool,
    opt_out: bool,
    noloop: bool,
}

fn refuse<T>(text: &str) -> Result<T, CommandError> {
    Err(CommandError::other(format!("ERR {text}")))
}

impl Options {
    fn read(client: &Client, words: &[Bytes]) -> Result<Options, CommandError> {
        let mut options = Options::default();
        let mut words = Arguments::new(words);
        while let Some(word) = words.keyword() {
            match word.upper() {
                b"REDIRECT" if options.redirect.is_some() => {
                    return refuse("A client can only redirect to a single other client");
                }
                b"REDIRECT" => {
                    match u64::try_from(words.integer()?).ok().and_then(|id| client.node.connections.get(id)) {
                        Some(other) if can_see(client, &other) => options.redirect = Some(other.id),
                        _ => return refuse("The client ID you want redirect to does not exist"),
                    }
                }
                b"PREFIX" => options.prefixes.extend(copies(words.several(1)?)),
                b"BCAST" => options.broadcast = true,
                b"OPTIN" => options.opt_in = true,
                b"OPTOUT" => options.opt_out = true,
                b"NOLOOP" => options.noloop = true,
                _ => return Err(CommandError::Syntax),
            }
        }
        Ok(options)
    }

    fn mode(&self, before: Option<Mode>) -> Result<Mode, CommandError> {
        const REENABLE: &str =
            "before disabling tracking for this client, and then re-enabling it with a different mode.";
        match (self.broadcast, self.opt_in, self.opt_out, before) {
            (false, ..) if !self.prefixes.is_empty() => refuse("PREFIX option requires BCAST mode to be enabled"),
            (broadcast, _, _, Some(mode)) if broadcast != (mode == Mode::Broadcast) => {
                refuse(&format!("You can't switch BCAST mode on/off {REENABLE}"))
            }
            (true, false, false, _) => Ok(Mode::Broadcast),
            (true, ..) => refuse("OPTIN and OPTOUT are not compatible with BCAST"),
            (_, true, true, _) => refuse("You can't specify both OPTIN mode and OPTOUT mode"),
            (_, true, _, Some(Mode::OptOut)) | (_, _, true, Some(Mode::OptIn)) => {
                refuse(&format!("You can't switch OPTIN/OPTOUT mode {REENABLE}"))
            }
            (_, true, ..) => Ok(Mode::OptIn),
            (_, _, true, _) => Ok(Mode::OptOut),
            _ => Ok(Mode::Read),
        }
    }
}

pub(super) fn switch(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let options = Options::read(client, &request[3..])?;
    if !is_on(&request[2])? {
        client.tracking = None;
        client.connection.activity.redirect.store(-1, Relaxed);
        return Ok(Action::Reply(Frame::OK));
    }
    let mode = options.mode(client.tracking.as_ref().map(|tracking| tracking.mode))?;
    let mut prefixes =
        client.tracking.as_ref().map(|tracking| tracking.cache.prefixes.lock().clone()).unwrap_or_default();
    if prefixes.len() + options.prefixes.len() > PREFIXES_COUNT_MAX {
        return refuse("too many prefixes on this connection");
    }
    for prefix in &options.prefixes {
        if let Some(other) = prefixes.iter().find(|other| other.starts_with(prefix) || prefix.starts_with(other)) {
            let [prefix, other] = [prefix, other].map(|bytes| String::from_utf8_lossy(bytes));
            return refuse(&format!(
                "Prefix '{prefix}' overlaps with an existing prefix '{other}'. Prefixes for a single client must not overlap."
            ));
        }
        prefixes.push(prefix.clone());
    }
    if mode == Mode::Broadcast && options.prefixes.is_empty() && !prefixes.contains(&Bytes::new()) {
        prefixes.push(Bytes::new());
    }
    let unanswered =
        client.tracking.as_mut().map(|tracking| std::mem::take(&mut tracking.unanswered)).unwrap_or_default();
    // The keys that it has read so far stay tracked.
    let cache = client.tracking.take().map(|tracking| tracking.cache).unwrap_or_else(|| {
        let cache = Arc::new(Cache {
            connection: Arc::clone(&client.connection),
            prefixes: Default::default(),
            held: Default::default(),
        });
        // A Sentinel has no keys. Its clients must not learn the names of any, nor be disconnected
        // with the caches when the node loses its leader.
        if !client.connection.is_sentinel() {
            client.node.pubsub.listeners.lock().caches.add(&cache, mode);
            client.node.pubsub.listeners.follow_caches();
        }
        cache
    });
    *cache.prefixes.lock() = prefixes;
    client.connection.activity.redirect.store(options.redirect.unwrap_or(0) as i64, Relaxed);
    client.tracking = Some(Tracking {
        cache,
        mode,
        is_noloop: options.noloop,
        has_exception: false,
        unanswered,
        must_repeat_all: false,
    });
    client.publish();
    Ok(Action::Reply(Frame::OK))
}

pub(super) fn caching(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let Some(tracking) = &mut client.tracking else {
        return refuse(
            "CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled",
        );
    };
    match (Keyword::new(&request[2]).upper(), tracking.mode) {
        (b"YES", Mode::OptIn) | (b"NO", Mode::OptOut) => tracking.has_exception = true,
        (b"YES", _) => return refuse("CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode."),
        (b"NO", _) => return refuse("CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode."),
        _ => return Err(CommandError::Syntax),
    }
    Ok(Action::Reply(Frame::OK))
}

pub(super) fn info(client: &mut Client, _: &[Bytes]) -> Result<Action, CommandError> {
    let redirect = client.connection.activity.redirect.load(Relaxed);
    let (flags, mut prefixes) = match &client.tracking {
        None => (vec!["off"], Vec::new()),
        Some(Tracking { cache, mode, is_noloop, has_exception, .. }) => {
            let is_broken = redirect > 0 && client.node.connections.get(redirect.unsigned_abs()).is_none();
            let flags = [
                ("on", true),
                ("bcast", *mode == Mode::Broadcast),
                ("optin", *mode == Mode::OptIn),
                ("optout", *mode == Mode::OptOut),
                (if *mode == Mode::OptIn { "caching-yes" } else { "caching-no" }, *has_exception),
                ("noloop", *is_noloop),
                ("broken_redirect", is_broken),
            ];
            (
                flags.into_iter().filter_map(|(flag, is_set)| is_set.then_some(flag)).collect(),
                cache.prefixes.lock().clone(),
            )
        }
    };
    prefixes.sort();
    Ok(Action::Reply(Frame::map([
        ("flags", Frame::Set(flags.into_iter().map(Frame::text).collect())),
        ("redirect", Frame::Integer(redirect)),
        ("prefixes", Frame::Array(prefixes.into_iter().map(Frame::Bulk).collect())),
    ])))
}

/// Tracks the keys that a request is about to read. Returns whether it is a script whose keys are
/// tracked later, from its trace.
pub(in crate::command) fn note_request(client: &mut Client, command: &Spec, request: Request<'_>) -> bool {
    let Some(tracking) = client.tracking.as_mut().filter(|tracking| tracking.tracks_reads()) else { return false };
    if command.group == Group::Scripting {
        return true;
    }
    if command.flags.contains(Flags::READONLY) {
        tracking.note_reads(&client.node.pubsub, request.keys().unwrap_or_default());
    }
    false
}

/// A request has been handled. An exception holds for one, or for a whole transaction.
pub(in crate::command) fn end_exception(client: &mut Client, command: &Spec) {
    let goes_on =
        client.in_transaction_or_script || client.transaction.is_some() || command.name.starts_with("client|");
    client.tracking.iter_mut().for_each(|tracking| tracking.has_exception &= goes_on);
}
