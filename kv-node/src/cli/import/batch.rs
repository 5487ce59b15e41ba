//! What the importer sends to the cluster at once: ops or commands, with the position that they
//! expect and the one that they lead to.

use std::borrow::Cow;

use bytes::Bytes;
use kv_node_rdb::position::Stage;
use kv_node_resp::{Frame, encode_request};

use super::error::{Error, code_of};
use super::rewrite::json;
use super::shown;
use crate::cli::remote::client::Client;

/// Either ops or commands.
#[derive(Default)]
pub(super) struct Gathered {
    pub(super) ops: Vec<Vec<u8>>,
    pub(super) commands: Vec<Command>,
    pub(super) bytes: usize,
}

pub(super) struct Command {
    pub(super) database: u64,
    pub(super) words: Vec<Bytes>,
    /// Where the commands before it lead to.
    pub(super) before: Stage,
}

pub(super) struct Batch {
    pub(super) expected: Bytes,
    pub(super) next: Bytes,
    /// Those within `MULTI`, if it has no ops.
    pub(super) commands: Vec<Command>,
    pub(super) encoded: Vec<u8>,
    /// As [`Gathered`] counts them.
    pub(super) bytes: usize,
}

pub(super) enum Answer {
    /// With a line for each command that has failed.
    Applied(Vec<String>),
    /// It was applied, but its replies are lost.
    Lost,
    /// The transaction was discarded, with this error. One command may exceed a limit, or only all
    /// of them together. More replies may be unread.
    Discarded(String),
}

impl Batch {
    pub(super) fn new(expected: Bytes, next: Bytes, Gathered { ops, commands, bytes }: Gathered) -> Batch {
        let mut encoded = Vec::with_capacity(bytes);
        let import = [&b"KV.IMPORT"[..], &expected, &next].into_iter().chain(ops.iter().map(Vec::as_slice));
        if !commands.is_empty() {
            encode_request(&["MULTI"], &mut encoded);
        }
        encode_request(&import.collect::<Vec<_>>(), &mut encoded);
        if !commands.is_empty() {
            requests(&commands).for_each(|request| encode_request(&request, &mut encoded));
            encode_request(&["EXEC"], &mut encoded);
        }
        Batch { expected, next, commands, encoded, bytes }
    }

    pub(super) fn receive(&self, client: &mut Client) -> Result<Answer, Error> {
        let has_commands = !self.commands.is_empty();
        let replies_count = if has_commands { requests(&self.commands).count() + 3 } else { 1 };
        let mut replies = Vec::new();
        for _ in 0..replies_count {
            match client.receive()? {
                Frame::Error(text) if has_commands && code_of(&text) == "ERR" => {
                    return Ok(Answer::Discarded(text.to_string()));
                }
                Frame::Error(text) => return Err(client.refusal(&text).into()),
                Frame::Array(all) => replies = all,
                _ => {}
            }
        }
        let failures =
            requests(&self.commands).zip(replies.iter().skip(1)).filter_map(|(request, reply)| match reply {
                // Each shard of a Redis Cluster deletes its own copy of a library.
                Frame::Error(text) if !text.starts_with("ERR Library not found") => Some(failure(&request, text)),
                Frame::Null if json::must_set(&request) => {
                    Some(failure(&request, "the parent of its path does not exist"))
                }
                _ => None,
            });
        Ok(Answer::Applied(failures.collect()))
    }
}

/// The commands, each after a `SELECT` if it needs one.
fn requests(commands: &[Command]) -> impl Iterator<Item = Cow<'_, [Bytes]>> {
    let mut selected = None;
    commands.iter().flat_map(move |Command { database, words, .. }| {
        let is_other = selected.replace(*database) != Some(*database);
        let select = is_other.then(|| Cow::Owned(vec!["SELECT".into(), database.to_string().into()]));
        select.into_iter().chain([Cow::Borrowed(&words[..])])
    })
}

pub(super) fn failure(command: &[Bytes], error: &str) -> String {
    let words: Vec<String> = command.iter().take(2).map(|word| shown(word)).collect();
    format!("the command {} has failed in the cluster: {error}", words.join(" "))
}
