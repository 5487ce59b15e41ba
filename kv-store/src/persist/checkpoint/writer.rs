//! Writes a checkpoint of a view, block by block.

use std::io::{self, Write};
use std::ops::ControlFlow;

use crate::base::space::Space;
use crate::checkpoint::CheckpointMeta;
use crate::checkpoint::format::{self, BLOB_BYTES_MAX, BLOCK_BYTES, BLOCK_HEADER_BYTES, Kind};
use crate::keyspace::audit::verify_total;
use crate::keyspace::item::Item;
use crate::keyspace::read_view::ReadView;
use crate::storage::corruption::Corruption;
use crate::storage::digest::{RangeDigest, spaces_hash};
use crate::storage::tree::{Tree, digest_of};

/// Writes the state of `view` as a checkpoint. `meta.last` must be the last entry that the view
/// includes.
///
/// Expired pairs that are still stored are part of the state, and are written too. The bytes depend
/// only on the state and on `meta`, so two replicas write the same bytes. Each block of
/// about 8 KiB is one write: give a file a buffer. Making the data durable is up to the caller.
///
/// ```
/// use kv_store::checkpoint::CheckpointMeta;
/// use kv_store::{Index, Op, Store, checkpoint};
///
/// let mut store = Store::new([7; 32]);
/// store.apply(Index::new(1), 0, &Op::Append { key: b"k", value: b"v" }.encode().unwrap());
///
/// let mut file = Vec::new();
/// checkpoint::write(&store.view(), &CheckpointMeta::default(), &mut file).unwrap();
/// let (again, _) = checkpoint::read(&mut &file[..]).unwrap();
/// assert_eq!(again.digest(), store.digest());
/// ```
///
/// # Errors
///
/// Writing failed. Or the blob is longer than [`BLOB_BYTES_MAX`], or the view has
/// no valid sums ([`io::ErrorKind::InvalidInput`]). Or the memory of the view is
/// corrupt: the error is then of the kind [`io::ErrorKind::InvalidData`] and holds a
/// [`Corruption`].
pub fn write(view: &ReadView, meta: &CheckpointMeta, out: &mut dyn Write) -> io::Result<()> {
    write_owned(view.clone(), meta, out)
}

/// As [`write()`], but releases each part of the view as soon as it is written. A store that
/// changes meanwhile then needs less memory, if no other view shares these parts.
///
/// # Errors
///
/// As for [`write()`].
pub fn write_owned(mut view: ReadView, meta: &CheckpointMeta, out: &mut dyn Write) -> io::Result<()> {
    let invalid = |why| Err(io::Error::new(io::ErrorKind::InvalidInput, why));
    if meta.blob.len() > BLOB_BYTES_MAX {
        return invalid("the checkpoint's blob is too large");
    }
    let Some(secret) = view.tree.secret().filter(|_| view.has_sums()).cloned() else {
        return invalid("the view has no sums");
    };
    let corrupt = |found: Corruption| io::Error::new(io::ErrorKind::InvalidData, found);
    view.verify_settings().map_err(corrupt)?;
    view.select(Space::ZERO);
    let header = format::header(meta.last, &view);
    let footer = format::footer_body(&view.tree.total());
    out.write_all(&header)?;
    let mut block = Block::new();
    for piece in meta.blob.chunks(BLOCK_BYTES) {
        block.0.extend_from_slice(piece);
        block.write(Kind::Blob, out)?;
    }
    let settings = view.settings.as_ref().map_or_else(Vec::new, |settings| settings.encode());
    block.0.extend_from_slice(&settings);
    block.write(Kind::Settings, out)?;
    let spaces = spaces_hash(view.spaces());
    let trees: Vec<(Space, Tree)> = view.trees().into_iter().map(|(space, tree)| (space, Tree::clone(tree))).collect();
    drop(view);
    for (space, tree) in trees {
        if space != Space::ZERO {
            block.0.extend(space.get().to_le_bytes());
            block.write(Kind::Space, out)?;
        }
        let total = tree.total();
        let mut hashed = RangeDigest::default();
        tree.drain(|key, pair| {
            hashed += digest_of(key, &pair, Some(&secret));
            let written = Item::visit_all(key, pair, 0, |item| {
                let begin = block.0.len();
                item.write(&mut block.0);
                let is_full = block.0.len() >= BLOCK_HEADER_BYTES + BLOCK_BYTES;
                let ends = is_full || format::ends_block(item.key(), block.0.len() - begin);
                let failure = ends.then(|| block.write(Kind::Pairs, out).err()).flatten();
                failure.map_or(ControlFlow::Continue(()), ControlFlow::Break)
            });
            written.break_value().map_or(Ok(()), Err)
        })?;
        // A checkpoint that cannot be loaded must not take the place of an older one and its log.
        verify_total(hashed, total).map_err(corrupt)?;
        block.write(Kind::Pairs, out)?;
    }
    out.write_all(&[Kind::Footer.byte()])?;
    out.write_all(&footer)?;
    out.write_all(&format::hash(&header, &meta.blob, &settings, &footer, spaces))?;
    out.flush()
}

/// A block that is being made: room for its header, and its body.
struct Block(Vec<u8>);

impl Block {
    fn new() -> Block {
        let mut block = Vec::with_capacity(BLOCK_HEADER_BYTES + BLOCK_BYTES);
        block.resize(BLOCK_HEADER_BYTES, 0);
        Block(block)
    }

    /// Writes the block, unless it is empty, and begins the next one.
    fn write(&mut self, kind: Kind, out: &mut dyn Write) -> io::Result<()> {
        let Some((header, body)) = self.0.split_first_chunk_mut::<BLOCK_HEADER_BYTES>() else { return Ok(()) };
        if !body.is_empty() {
            *header = format::block_header(kind, body);
            out.write_all(&self.0)?;
            self.0.truncate(BLOCK_HEADER_BYTES);
        }
        Ok(())
    }
}
