//! Corrects the checksums of a changed checkpoint, so that tests reach the checks after them.

use crate::base::space::Space;
use crate::base::wire::Reader;
use crate::checkpoint::format::{self, BLOCK_HEADER_BYTES, FOOTER_BODY_BYTES, HEADER_BYTES, Kind};
use crate::keyspace::item::Item;
use crate::storage::digest::{RangeDigest, Secret, spaces_hash};
use crate::storage::tree;

/// Sets every checksum, count, sum and hash in `bytes`, as far as the bytes have the structure of a
/// checkpoint without large collections.
pub(crate) fn reseal(bytes: &mut [u8]) {
    let Some((header, mut rest)) = bytes.split_first_chunk_mut::<HEADER_BYTES>() else { return };
    format::seal_header(header);
    let secret = format::secret_of(header);
    let mut blob = Vec::new();
    let mut settings = Vec::new();
    let mut totals = vec![(Space::ZERO, RangeDigest::default())];
    while let Some(kind) = rest.first().and_then(|kind| Kind::of_byte(*kind)) {
        if kind == Kind::Footer {
            let Some((footer, hash)) = rest[1..].split_first_chunk_mut::<FOOTER_BODY_BYTES>() else { return };
            *footer = format::footer_body(&totals[0].1);
            let expected = format::hash(header, &blob, &settings, footer, spaces_hash(totals.into_iter()));
            hash.iter_mut().zip(expected).for_each(|(byte, expected)| *byte = expected);
            return;
        }
        let Some((start, after)) = rest.split_first_chunk_mut::<BLOCK_HEADER_BYTES>() else { return };
        let length = u32::from_le_bytes([start[1], start[2], start[3], start[4]]) as usize;
        let Some((body, after)) = after.split_at_mut_checked(length) else { return };
        *start = format::block_header(kind, body);
        match kind {
            Kind::Blob => blob.extend_from_slice(body),
            Kind::Settings => settings.extend_from_slice(body),
            Kind::Space => {
                let number = Reader::new(body).u32().unwrap_or(0);
                totals.push((Space::new(number), RangeDigest::default()));
            }
            _ => totals.last_mut().expect("space 0 is first").1 += digest_of(body, &secret),
        }
        rest = after;
    }
}

fn digest_of(body: &[u8], secret: &Secret) -> RangeDigest {
    let mut reader = Reader::new(body);
    let digest = |item| match item {
        Item::Pair(key, stored) => tree::digest_of(key, &stored, Some(secret)),
        Item::Element(..) => RangeDigest::default(),
    };
    std::iter::from_fn(|| Item::read(&mut reader, true)).map(digest).sum()
}
