//! Imports an RDB file, an AOF, or a directory with the parts of an AOF.
//!
//! Files are read twice: corruption and what does not fit must be known before the first write. The
//! same files always become the same ops and commands, so an interrupted import skips as many as
//! the cluster has.

use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::path::Path;
use std::time::Instant;

use bytes::BytesMut;
use kv_node_rdb::held::Hold;
use kv_node_rdb::position::Stage;
use kv_node_rdb::read::is_rdb;
use kv_node_resp::{Recorded, RecordedDecoder};
use xxhash_rust::xxh3::Xxh3;

use super::error::{Error, midway};
use super::input::{Input, open_all};
use super::load::{Loader, OnUnfit, Options, progress_bar};
use super::target::Target;
use super::{ImportArgs, now_ms};
use crate::cli::{print_error, print_line};

const BUFFER_BYTES: usize = 256 << 10;
/// A file that came from a diskless primary may end with the mark of the transfer.
const END_MARK_BYTES: usize = 40;
const NOT_EMPTY: &str = "--flush removes them first, and --merge adds the keys of an RDB file";

pub(super) fn import(args: &ImportArgs, path: &Path, mut target: Option<Target>) -> Result<(), Error> {
    let began = Instant::now();
    let mut inputs = open_all(path)?;
    let limits = target.as_mut().map(Target::limits).transpose()?.unwrap_or_default();
    let mut check = Loader::new(Options { limits, hold: Hold::Shift, ..Options::default() }, None);
    let Some(mut target) = target.filter(|_| !args.dry_run) else {
        return read_all(&mut inputs, &mut check, "checking").and_then(|_| check.verdict());
    };
    require_room(args, &mut target, None)?;
    let hash = read_all(&mut inputs, &mut check, "checking");
    let hash = hash.map_err(|error| Error::Fatal(format!("{error}; nothing was written")))?;
    check.check_memory()?;
    if !args.skip_unsupported {
        check.require_fit()?;
    }
    let holds = check.tally.commands_count > 0;
    if holds && args.merge {
        return Err(Error::fatal("--merge needs an RDB file: the commands of an AOF would change other keys"));
    }
    let input =
        format!("{hash:032x} {} {} {}", check.options.limits.databases_count, args.merge, env!("CARGO_PKG_VERSION"));
    // The check may have taken long.
    require_room(args, &mut target, Some(&input))?;
    target.claim().and_then(|()| require_room(args, &mut target, Some(&input)))?;
    let began_ms = match target.stage {
        Stage::Reading { input: ref stored, began_ms, items_count } if **stored == input && !args.flush => {
            print_line("resuming the interrupted import of this file");
            target.skipped_count = items_count;
            began_ms
        }
        _ => {
            let began_ms = target.begin(args.flush).map(|()| now_ms())?;
            target.stage = Stage::Reading { input: input.into(), began_ms, items_count: 0 };
            began_ms
        }
    };
    let hold = if holds { Hold::Shift } else { Hold::None };
    let options =
        Options { on_unfit: OnUnfit::Skip, hold, merges: args.merge, began_ms: Some(began_ms), ..check.options };
    let mut loader = Loader::new(options, Some(target));
    loader.unfit_keys = check.unfit_keys;
    let finished = read_all(&mut inputs, &mut loader, "importing").and_then(|_| loader.target().finish(holds));
    finished.map_err(|error| Error::Fatal(format!("{}\nThe cluster may have a part of the data", midway(&error))))?;
    print_line(format_args!("imported {} in {:.1} s", loader.tally, began.elapsed().as_secs_f64()));
    Ok(())
}

/// `input` identifies the files, once they have been read.
fn require_room(args: &ImportArgs, target: &mut Target, input: Option<&str>) -> Result<(), Error> {
    match &target.stage {
        _ if args.flush => Ok(()),
        Stage::Reading { input: stored, .. } if input.is_none_or(|input| **stored == *input) => Ok(()),
        Stage::None if args.merge => Ok(()),
        // What it has held would never be released.
        _ if args.merge => {
            Err(Error::fatal("the cluster has an unfinished import: end it with kv-node import --finish"))
        }
        _ => target.require_empty(NOT_EMPTY),
    }
}

/// Returns a hash of all that it has read.
fn read_all(inputs: &mut [Input], loader: &mut Loader, doing: &'static str) -> Result<u128, Error> {
    let bar = progress_bar(doing, Some(inputs.iter().map(|input| input.bytes).sum()));
    let count = inputs.len();
    let mut hasher = Xxh3::new();
    let read = inputs.iter_mut().zip(1..).try_for_each(|(input, number)| {
        let content = input.content(&bar).map_err(Error::fatal);
        let cut = content.and_then(|content| read_one(Hashed { content, hasher: &mut hasher }, loader));
        let in_file = |what: &dyn std::fmt::Display| format!("{}: {what}", input.path.display());
        let Some(offset) = cut.map_err(|error| Error::Fatal(in_file(&error)))? else { return Ok(()) };
        let truncated = in_file(&format_args!("truncated in the command or transaction at offset {offset}"));
        // Redis loads such a file too, if it is the last one.
        if number < count {
            return Err(Error::Fatal(truncated));
        }
        bar.suspend(|| print_error(format_args!("warning: {truncated}; that part is left out")));
        input.end = Some(offset);
        Ok(())
    });
    bar.finish_and_clear();
    read.map(|()| hasher.digest128())
}

fn read_one(content: impl Read, loader: &mut Loader) -> Result<Option<u64>, Error> {
    let mut source = BufReader::with_capacity(BUFFER_BYTES, content);
    let offset = if is_rdb(source.fill_buf().map_err(Error::fatal)?) { loader.snapshot(&mut source)? } else { 0 };
    let mut rest = Vec::new();
    source.by_ref().take(END_MARK_BYTES as u64 + 1).read_to_end(&mut rest).map_err(Error::fatal)?;
    if offset > 0 && rest.len() == END_MARK_BYTES && rest.iter().all(u8::is_ascii_hexdigit) {
        return Ok(None);
    }
    loader.database = 0;
    read_commands(&mut Cursor::new(rest).chain(source), offset, loader)
}

struct Hashed<'a, R> {
    content: R,
    hasher: &'a mut Xxh3,
}

impl<R: Read> Read for Hashed<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.content.read(buffer).inspect(|count| self.hasher.update(&buffer[..*count]))
    }
}

/// Reads the commands of an AOF, which begin at `offset`. If it ends within a command or a
/// transaction, returns where that begins.
fn read_commands(source: &mut dyn BufRead, mut offset: u64, loader: &mut Loader) -> Result<Option<u64>, Error> {
    let mut decoder = RecordedDecoder::default();
    let mut buffer = BytesMut::new();
    // Whether the decoder has taken nothing of the next command, and where an open `MULTI` is.
    let mut is_between = true;
    let mut transaction = None;
    loop {
        // The decoder would take anything for an inline command. A `#` begins an annotation.
        let first = buffer.first().copied().filter(|_| is_between);
        if first.is_some_and(|first| !b"*#".contains(&first)) {
            return Err(Error::Fatal(format!("corrupt at offset {offset}: expected an RDB header or a command")));
        }
        is_between &= first.is_none();
        let invalid = |error| Error::Fatal(format!("corrupt in the command at offset {offset}: {error}"));
        if let Some((recorded, bytes)) = decoder.decode(&mut buffer).map_err(invalid)? {
            match recorded {
                Recorded::Command(command) if command[0].starts_with(b"#") => {}
                Recorded::Command(command) => {
                    if command[0].eq_ignore_ascii_case(b"multi") || command[0].eq_ignore_ascii_case(b"exec") {
                        transaction = command[0].eq_ignore_ascii_case(b"multi").then_some(offset);
                    }
                    loader.command(command)?;
                }
                Recorded::TooLarge { start, limit } => loader.too_large(&start, limit)?,
            }
            (is_between, offset) = (true, offset + bytes);
            continue;
        }
        let more =
            source.fill_buf().map_err(|error| Error::Fatal(format!("cannot read after offset {offset}: {error}")))?;
        if more.is_empty() {
            break;
        }
        let count = more.len();
        buffer.extend_from_slice(more);
        source.consume(count);
    }
    Ok(transaction.or((!is_between).then_some(offset)))
}
