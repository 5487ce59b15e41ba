//! The limits of ops, and the errors of encoding and decoding.

use thiserror::Error;

/// The first byte of an encoded op.
pub(crate) const FORMAT_VERSION: u8 = 2;
/// Longest name of a setting, in bytes.
pub const SETTING_NAME_BYTES_MAX: usize = 256;
/// Most bytes of all settings together, with their names.
pub const SETTINGS_BYTES_MAX: usize = 1 << 20;
/// Longest key, in bytes.
pub const KEY_BYTES_MAX: usize = 64 << 10;

/// Longest value, in bytes.
pub const VALUE_BYTES_MAX: usize = 16 << 20;

/// Most keys in one `Delete` or `PutMany`, and in all of them in a transaction together.
pub const OP_KEYS_MAX: usize = 1 << 20;

/// Most stored keys that the range deletes of one entry remove. Those of a transaction count
/// together.
pub const DELETE_RANGE_MAX: u64 = 1 << 20;

/// Most stored keys that the scans of one entry read. Those of a transaction count together, and
/// expired keys count too.
pub const SCAN_KEYS_MAX: u64 = 1 << 20;

/// Most conditions of a transaction.
pub const TRANSACTION_CONDITIONS_MAX: usize = 1 << 16;

/// Most conditions of a transaction that look at a [range](crate::transactions::Target::Range).
/// Each of them hashes some of the keys at the ends of its range.
pub const TRANSACTION_RANGES_MAX: usize = 1 << 10;

/// Most ops in a transaction, both branches together. More than 65,536 need
/// [level 4](crate::Op#levels).
pub const TRANSACTION_OPS_MAX: usize = 1 << 20;

/// Most bytes of values that a transaction writes. A short op can write much: an append to a large
/// value writes all of it, unless the [`Failure`](crate::transactions::Failure) is one of level 4.
pub const TRANSACTION_VALUE_BYTES_MAX: usize = 64 << 20;

/// Most bytes of large values that a transaction may have to copy: see
/// [`Failure`](crate::transactions::Failure).
pub const TRANSACTION_COPIED_BYTES_MAX: usize = 1 << 30;

/// Ops of this total [weight](crate::unstable::StoreExt::apply_decoded) keep the limits of a
/// transaction.
pub const TRANSACTION_WEIGHT_MAX: u64 = 1 << 20;

const _: () = assert!(
    TRANSACTION_WEIGHT_MAX <= DELETE_RANGE_MAX
        && TRANSACTION_WEIGHT_MAX <= SCAN_KEYS_MAX
        && TRANSACTION_WEIGHT_MAX < OUTCOME_BYTES_MAX as u64
        && TRANSACTION_WEIGHT_MAX <= TRANSACTION_VALUE_BYTES_MAX as u64
        && TRANSACTION_WEIGHT_MAX <= TRANSACTION_COPIED_BYTES_MAX as u64
);

/// Longest encoded op, in bytes. It has room for the largest value, and fits into an entry.
pub const OP_BYTES_MAX: usize = 32 << 20;

/// Longest encoded outcome of a scan or a transaction, in bytes. The scans of one transaction
/// collect no more than this together, including scans that were refused.
pub const OUTCOME_BYTES_MAX: usize = 32 << 20;

const _: () = assert!(KEY_BYTES_MAX + VALUE_BYTES_MAX < OP_BYTES_MAX);
const _: () = assert!(OP_BYTES_MAX < kv_wal::limits::PAYLOAD_BYTES_MAX);
const _: () = assert!(VALUE_BYTES_MAX + (1 << 10) < OUTCOME_BYTES_MAX);
const _: () = assert!(VALUE_BYTES_MAX < TRANSACTION_VALUE_BYTES_MAX);
// Each change of an entry has a 32-bit number. An op that names its keys needs at least one byte
// for each.
const _: () = assert!((OP_BYTES_MAX as u64) + DELETE_RANGE_MAX < u32::MAX as u64);

/// Why an op cannot be encoded or decoded. The caller that proposes the op must act: no replica
/// applies it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum OpError {
    /// A key is above [`KEY_BYTES_MAX`].
    #[error("key of {bytes} bytes exceeds the limit of {KEY_BYTES_MAX}")]
    KeyTooLong {
        /// Its length.
        bytes: usize,
    },
    /// A value is above [`VALUE_BYTES_MAX`].
    #[error("value of {bytes} bytes exceeds the limit of {VALUE_BYTES_MAX}")]
    ValueTooLong {
        /// Its length.
        bytes: usize,
    },
    /// The name of a setting is above [`SETTING_NAME_BYTES_MAX`].
    #[error("setting name of {bytes} bytes exceeds the limit of {SETTING_NAME_BYTES_MAX}")]
    SettingNameTooLong {
        /// Its length.
        bytes: usize,
    },
    /// A setting is above [`SETTINGS_BYTES_MAX`].
    #[error("setting of {bytes} bytes exceeds the limit of {SETTINGS_BYTES_MAX}")]
    SettingTooLong {
        /// Its length.
        bytes: usize,
    },
    /// The op has more than [`OP_KEYS_MAX`] keys.
    #[error("{count} keys in one op exceed the limit of {OP_KEYS_MAX}")]
    TooManyKeys {
        /// How many.
        count: usize,
    },
    /// The transaction has more than [`TRANSACTION_CONDITIONS_MAX`] conditions.
    #[error("{count} conditions in one transaction exceed the limit of {TRANSACTION_CONDITIONS_MAX}")]
    TooManyConditions {
        /// How many.
        count: usize,
    },
    /// The transaction has more than [`TRANSACTION_RANGES_MAX`] conditions on ranges.
    #[error("{count} range conditions in one transaction exceed the limit of {TRANSACTION_RANGES_MAX}")]
    TooManyRanges {
        /// How many.
        count: usize,
    },
    /// The transaction has more than [`TRANSACTION_OPS_MAX`] ops.
    #[error("{count} ops in one transaction exceed the limit of {TRANSACTION_OPS_MAX}")]
    TooManyOps {
        /// How many.
        count: usize,
    },
    /// The encoded op is above [`OP_BYTES_MAX`].
    #[error("op of {bytes} bytes exceeds the limit of {OP_BYTES_MAX}")]
    TooLong {
        /// Its length.
        bytes: usize,
    },
    /// The op is not allowed within another one.
    #[error("op with tag {tag} is not allowed in a transaction")]
    NotInTransaction {
        /// Its tag.
        tag: u8,
    },
    /// A [`BitField`](crate::values::string::BitField) is too wide or empty, or begins after the
    /// longest value.
    #[error("invalid width or offset of a bit field")]
    InvalidBitField,
    /// The bytes end within the op, or contain a number that is not in canonical form.
    #[error("the op is truncated or malformed")]
    Malformed,
    /// There are bytes after the end of the op.
    #[error("{bytes} trailing bytes after the op")]
    Trailing {
        /// How many.
        bytes: usize,
    },
    /// The first byte is a format version that this release does not know.
    #[error("the op has format version {found}, but this release supports only version {}", FORMAT_VERSION)]
    UnknownVersion {
        /// The version.
        found: u8,
    },
    /// This release does not know the tag of the op.
    #[error("unknown op tag {found}")]
    UnknownTag {
        /// The tag.
        found: u8,
    },
    /// This release does not know the flags of the op.
    #[error("unknown op flags {found:#010b}")]
    UnknownFlags {
        /// The flags.
        found: u8,
    },
}

pub(crate) fn check_key(bytes: usize) -> Result<(), OpError> {
    if bytes > KEY_BYTES_MAX { Err(OpError::KeyTooLong { bytes }) } else { Ok(()) }
}

pub(crate) fn check_value(bytes: usize) -> Result<(), OpError> {
    if bytes > VALUE_BYTES_MAX { Err(OpError::ValueTooLong { bytes }) } else { Ok(()) }
}

pub(crate) fn check_setting_name(bytes: usize) -> Result<(), OpError> {
    if bytes > SETTING_NAME_BYTES_MAX { Err(OpError::SettingNameTooLong { bytes }) } else { Ok(()) }
}

pub(crate) fn check_setting(bytes: usize) -> Result<(), OpError> {
    if bytes > SETTINGS_BYTES_MAX { Err(OpError::SettingTooLong { bytes }) } else { Ok(()) }
}

pub(crate) fn check_key_count(count: usize) -> Result<(), OpError> {
    if count > OP_KEYS_MAX { Err(OpError::TooManyKeys { count }) } else { Ok(()) }
}

pub(crate) fn check_condition_count(count: usize) -> Result<(), OpError> {
    if count > TRANSACTION_CONDITIONS_MAX { Err(OpError::TooManyConditions { count }) } else { Ok(()) }
}

pub(crate) fn check_op_count(count: usize) -> Result<(), OpError> {
    if count > TRANSACTION_OPS_MAX { Err(OpError::TooManyOps { count }) } else { Ok(()) }
}
