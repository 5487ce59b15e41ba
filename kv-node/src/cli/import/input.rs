//! The files of an import, which can be read twice. They may be compressed.

use std::fs::File;
use std::io::{self, BufReader, Cursor, Read, Seek};
use std::path::{Path, PathBuf};

use flate2::bufread::MultiGzDecoder;
use indicatif::ProgressBar;
use kv_node_resp::split_words;

use super::error::Error;

const BUFFER_BYTES: usize = 256 << 10;
const MANIFEST_BYTES_MAX: u64 = 1 << 20;
/// Enough to tell all formats apart.
const START_BYTES: u64 = 262;
/// What `zstd --long` may use.
const WINDOW_LOG_MAX: u32 = 31;

/// Other things that backups are kept as: where their signature is, and what to do.
const FOREIGN: &[(usize, &[u8], &str)] = &[
    (0, b"BZh", "it is compressed with bzip2: pipe `bzip2 -dc FILE` into `kv-node import -`"),
    (0, b"\xfd7zXZ\0", "it is compressed with xz: pipe `xz -dc FILE` into `kv-node import -`"),
    (0, b"\x04\x22\x4d\x18", "it is compressed with lz4: pipe `lz4 -dc FILE` into `kv-node import -`"),
    (0, b"\x1f\x8b", "it is compressed twice: decompress it once"),
    (0, b"PK\x03\x04", "it is a zip archive: unpack it"),
    (0, b"7z\xbc\xaf\x27\x1c", "it is a 7z archive: unpack it"),
    (0, b"Rar!", "it is a RAR archive: unpack it"),
    (0, b"KVBACKUP", "it is a backup of kv-node: use kv-node restore"),
    (0, b"\xff\xfe", "it was saved as UTF-16 text, as `>` does in PowerShell: copy the original again"),
    (257, b"ustar", "it is a tar archive: unpack it"),
];

/// A file that stays open with the length that it had, because Redis may replace or extend it.
pub(super) struct Input {
    pub(super) path: PathBuf,
    file: File,
    pub(super) bytes: u64,
    /// Where its complete commands end, after decompression, if it is a truncated AOF.
    pub(super) end: Option<u64>,
}

/// Opens a file, the parts of an AOF, or standard input for `-`.
pub(super) fn open_all(path: &Path) -> Result<Vec<Input>, Error> {
    let is_piped = path == Path::new("-");
    let in_file = |error| Error::Fatal(format!("{}: {error}", path.display()));
    if !is_piped && path.is_dir() {
        return open_all(&find_manifest(path).map_err(in_file)?);
    }
    let input = if is_piped { Input::of_standard_input() } else { Input::open(path) }.map_err(in_file)?;
    if input.bytes == 0 {
        return Err(in_file(io::Error::other("the file is empty")));
    }
    if !is_manifest(path) {
        return Ok(vec![input]);
    }
    let mut manifest = Vec::new();
    input.file.take(MANIFEST_BYTES_MAX).read_to_end(&mut manifest).map_err(in_file)?;
    let names = kv_repl::unstable::text::decode(&manifest).ok().and_then(|manifest| parts_of(&manifest));
    let open = |name: String| {
        let part = path.with_file_name(name);
        Input::open(&part).map_err(|error| Error::Fatal(format!("{}: {error}", part.display())))
    };
    names.ok_or_else(|| in_file(io::Error::other("not a valid AOF manifest")))?.into_iter().map(open).collect()
}

fn is_manifest(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "manifest")
}

fn find_manifest(dir: &Path) -> io::Result<PathBuf> {
    let mut paths = dir.read_dir()?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.retain(|path| is_manifest(path) && path.is_file());
    match paths.len() {
        1 => Ok(paths.remove(0)),
        count => Err(io::Error::other(format!("the directory has {count} AOF manifests: name a file instead"))),
    }
}

/// The files of a manifest in the order of loading. Its lines are like `file NAME seq 1 type b`,
/// where the type is base, increment or history.
fn parts_of(manifest: &[u8]) -> Option<Vec<String>> {
    let mut parts = Vec::new();
    for line in manifest.split(|byte| *byte == b'\n').filter(|line| !line.is_empty() && line[0] != b'#') {
        let words = split_words(line)?;
        let value = |name: &str| words.chunks_exact(2).find(|pair| pair[0] == name).map(|pair| &pair[1][..]);
        let name = str::from_utf8(value("file")?).ok().filter(|name| !name.contains('/'))?.to_owned();
        match value("type")? {
            b"b" => parts.insert(0, name),
            b"i" => parts.push(name),
            b"h" => {}
            _ => return None,
        }
    }
    Some(parts).filter(|parts| !parts.is_empty())
}

impl Input {
    fn open(path: &Path) -> io::Result<Input> {
        if !path.metadata()?.is_file() {
            return Err(io::Error::other("not a regular file: give `-`, and pipe it into the import"));
        }
        let file = File::open(path)?;
        Ok(Input { path: path.to_owned(), bytes: file.metadata()?.len(), file, end: None })
    }

    /// Keeps it in a temporary file without a name.
    fn of_standard_input() -> io::Result<Input> {
        let unkept = |error| io::Error::other(format!("cannot keep standard input in the directory TMPDIR: {error}"));
        let mut file = tempfile::tempfile().map_err(unkept)?;
        let bytes = io::copy(&mut io::stdin().lock(), &mut file).map_err(unkept)?;
        Ok(Input { path: "standard input".into(), bytes, file, end: None })
    }

    /// Its content from the start.
    pub(super) fn content<'a>(&'a self, bar: &ProgressBar) -> io::Result<Box<dyn Read + 'a>> {
        (&self.file).rewind()?;
        let (start, stored) = peek(bar.wrap_read((&self.file).take(self.bytes)))?;
        let stored = BufReader::with_capacity(BUFFER_BYTES, stored);
        let content: Box<dyn Read> = match start[..] {
            [0x1f, 0x8b, ..] => Box::new(MultiGzDecoder::new(stored)),
            // The second one is a frame that decoders skip.
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
                let mut decoder = zstd::Decoder::with_buffer(stored)?;
                decoder.window_log_max(WINDOW_LOG_MAX)?;
                Box::new(decoder)
            }
            _ => Box::new(stored),
        };
        let (start, content) = peek(content)?;
        let is_ours = kv_node_rdb::read::is_rdb(&start) || start.starts_with(b"*");
        match FOREIGN.iter().find(|(at, mark, _)| start.get(*at..).is_some_and(|rest| rest.starts_with(mark))) {
            Some((.., advice)) if !is_ours => Err(io::Error::other(*advice)),
            _ if start.is_empty() && self.bytes > 0 => Err(io::Error::other("the compressed file is empty")),
            _ => Ok(Box::new(content.take(self.end.unwrap_or(u64::MAX)))),
        }
    }
}

/// The first bytes of a source, and all of it.
fn peek(mut source: impl Read) -> io::Result<(Vec<u8>, impl Read)> {
    let mut start = Vec::new();
    source.by_ref().take(START_BYTES).read_to_end(&mut start)?;
    Ok((start.clone(), Cursor::new(start).chain(source)))
}
