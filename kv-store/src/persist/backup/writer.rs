//! Writes a backup of a view, piece by piece.

use std::ops::ControlFlow;
use std::{fmt, mem};

use bytes::Bytes;
use kv_wal::{EntryId, Index};

use crate::backup::BackupSummary;
use crate::backup::format::{self, BLOCK_HEADER_BYTES, Content, KIND_PAIRS, KIND_PAIRS_OF_SPACE, KIND_SETTINGS};
use crate::base::space::Space;
use crate::checkpoint::format::BLOCK_BYTES;
use crate::keyspace::audit::verify_total;
use crate::keyspace::item::Item;
use crate::keyspace::read_view::ReadView;
use crate::keyspace::settings::Settings;
use crate::storage::corruption::Corruption;
use crate::storage::digest::RangeDigest;

/// The bytes of a backup, as an iterator of pieces. Each has about 64 KiB, or one longer pair. They
/// are made when they are asked for, so a backup takes no memory but for its view, and may be
/// written as slowly as its destination is. The first piece takes a look at the type of every key,
/// because a backup has the oldest format that holds them.
///
/// Each pair is verified against the state hash on the way. If the memory of the view is corrupt,
/// the last piece is missing, so that no reader accepts the backup. Check
/// [`corruption`](Backup::corruption) when the iterator has ended.
///
/// ```
/// use kv_store::backup::Backup;
/// use kv_store::{EntryId, Index, Op, Store, Term, backup};
///
/// let mut store = Store::new([7; 32]);
/// store.apply(Index::new(1), 0, &Op::Append { key: b"k", value: b"v" }.encode()?);
///
/// let mut file = Vec::new();
/// for piece in Backup::new(store.view(), EntryId::new(Term::new(1), Index::new(1)), [0; 32]) {
///     file.extend_from_slice(&piece);
/// }
/// let summary = backup::verify(&mut &file[..])?;
/// assert_eq!((summary.pairs_count, summary.last.index), (1, Index::new(1)));
///
/// let (again, _) = backup::read(&mut &file[..], [8; 32])?; // another secret
/// assert_eq!(again.get(b"k"), store.get(b"k"));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Backup {
    view: ReadView,
    header: BackupSummary,
    settings: Option<Settings>,
    /// The keys of the system space with this prefix are left out.
    omitted_prefix: Option<Bytes>,
    header_crc: u32,
    /// The checksum of the last piece.
    crc: u32,
    content: Content,
    /// The spaces that are not complete yet, the present one last.
    spaces: Vec<Space>,
    /// The digest of its stored pairs so far, hashed from their bytes.
    hashed: RangeDigest,
    next: Next,
}

/// The piece that comes next.
enum Next {
    Header,
    /// The pairs from this key on, without so many items of the first one; then those of the next
    /// space, or the footer.
    Pairs(Vec<u8>, u64),
    Nothing,
    /// Nothing, and the footer was left out.
    Corrupt(Corruption),
}

impl Backup {
    /// A backup of `view`. `last` must be the last entry that the view includes. `cluster` is the
    /// identity of the cluster that it comes from, or zeros.
    pub fn new(view: ReadView, last: EntryId, cluster: [u8; 32]) -> Backup {
        let header = BackupSummary {
            last,
            clock_ms: view.clock_ms(),
            memory_limit_bytes: view.memory_limit_bytes(),
            cluster,
            pairs_count: 0,
            bytes: 0,
            hash: [0; 32],
        };
        let content = Content::default();
        let hashed = RangeDigest::default();
        let spaces = view.trees().into_iter().rev().map(|(space, _)| space).collect();
        Backup {
            view,
            header,
            settings: None,
            omitted_prefix: None,
            header_crc: 0,
            crc: 0,
            content,
            spaces,
            hashed,
            next: Next::Header,
        }
    }

    /// Adds those of these [settings](crate::Op::SetSetting) that the view has. They are no rules
    /// in the store that is [read](super::read). Releases before 0.1.3 cannot read a backup that
    /// has any. A backup has no sums and sends no notices, so it has neither a
    /// [`HashFunction`](crate::integrity::HashFunction) nor a hand-over of slots.
    #[must_use]
    pub fn with_settings(self, names: &[&[u8]]) -> Backup {
        let settings = self.view.settings.as_ref().and_then(|settings| settings.for_backup(names));
        Backup { settings, ..self }
    }

    /// Adds an empty setting to those that are chosen, unless they have reached their size limit.
    pub(crate) fn with_mark(self, name: &[u8]) -> Backup {
        match Settings::with(self.settings.as_ref(), Index::ZERO, name, Some(b""), false) {
            Ok(settings) => Backup { settings, ..self },
            Err(()) => self,
        }
    }

    pub(crate) fn without_system_keys(self, prefix: Bytes) -> Backup {
        Backup { omitted_prefix: Some(prefix), ..self }
    }

    /// The last entry that the backup includes.
    pub fn last_entry(&self) -> EntryId {
        self.header.last
    }

    /// The state that is written.
    pub fn view(&self) -> &ReadView {
        &self.view
    }

    /// Why the iterator has ended without its last piece, if it has.
    pub fn corruption(&self) -> Option<Corruption> {
        if let Next::Corrupt(found) = self.next { Some(found) } else { None }
    }

    /// What the backup contains, once its last piece is made.
    #[cfg(feature = "durable")]
    pub(crate) fn summary(&self) -> BackupSummary {
        self.header
    }

    /// The next block of any space, or else the footer.
    fn block_or_footer(&mut self, mut from: (&[u8], u64)) -> Result<Bytes, Corruption> {
        while let Some(&space) = self.spaces.last() {
            if let Some(block) = self.block(space, from) {
                return Ok(block);
            }
            let tree = self.view.tree_of(space).expect("the space has pairs");
            verify_total(mem::take(&mut self.hashed), tree.total())?;
            self.spaces.pop();
            from = (b"", 0);
        }
        self.view.verify_settings()?;
        self.header = mem::take(&mut self.content).complete(self.header);
        Ok(Bytes::copy_from_slice(&format::footer(&self.header, self.header_crc, self.crc)))
    }

    /// The next block of a space.
    fn block(&mut self, space: Space, (from, mut skipped): (&[u8], u64)) -> Option<Bytes> {
        let mut block = vec![0; BLOCK_HEADER_BYTES];
        let mut kind = KIND_PAIRS;
        let mut next = None;
        if space != Space::ZERO {
            block.extend(space.get().to_le_bytes());
            kind = KIND_PAIRS_OF_SPACE;
        }
        let empty_bytes = block.len();
        let mut last = from;
        for (key, stored) in self.view.tree_of(space)?.range(from, None) {
            let skipped = mem::take(&mut skipped);
            if skipped == 0 {
                self.hashed += self.view.digest_of_one(key, &stored);
            }
            last = key;
            if space == Space::SYSTEM && self.omitted_prefix.as_ref().is_some_and(|prefix| key.starts_with(prefix)) {
                continue;
            }
            let clock_ms = self.view.clock_ms();
            let Some(stored) = stored.seen_at(clock_ms) else { continue };
            let mut written = skipped;
            let flow = Item::visit_all(key, stored, skipped, |item| {
                written += 1;
                if !matches!(item, Item::Element(.., Some(deadline_ms)) if deadline_ms <= clock_ms) {
                    item.write(&mut block);
                    self.content.add(space, &item);
                }
                if block.len() >= BLOCK_HEADER_BYTES + BLOCK_BYTES {
                    ControlFlow::Break(())
                } else {
                    ControlFlow::Continue(())
                }
            });
            if flow.is_break() {
                next = Some(Next::Pairs(key.to_vec(), written));
                break;
            }
        }
        if block.len() == empty_bytes {
            return None;
        }
        self.next = next.unwrap_or_else(|| Next::Pairs([last, &[0]].concat(), 0));
        self.crc = format::seal_block(&mut block, kind, self.crc);
        Some(Bytes::from(block))
    }
}

impl Iterator for Backup {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        match mem::replace(&mut self.next, Next::Nothing) {
            Next::Header => {
                self.next = Next::Pairs(Vec::new(), 0);
                let (header, crc) = format::header(&self.header, &self.view, self.settings.is_some());
                (self.header_crc, self.crc) = (crc, crc);
                let mut piece = header.to_vec();
                if let Some(settings) = &self.settings {
                    piece.extend([0; BLOCK_HEADER_BYTES].into_iter().chain(settings.encode()));
                    self.crc = format::seal_block(&mut piece[header.len()..], KIND_SETTINGS, crc);
                }
                Some(piece.into())
            }
            Next::Pairs(from, skipped) => {
                self.block_or_footer((&from, skipped)).map_err(|found| self.next = Next::Corrupt(found)).ok()
            }
            ended @ (Next::Nothing | Next::Corrupt(_)) => {
                self.next = ended;
                None
            }
        }
    }
}

impl fmt::Debug for Backup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Backup").field("last", &self.header.last).finish_non_exhaustive()
    }
}
