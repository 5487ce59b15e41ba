//! Names ops in the words of Redis, for operators.

use super::Op;

const OTHER: &str = "another write";

impl Op<'_> {
    /// The best-known command that becomes this op.
    pub(crate) fn command_name(&self) -> &'static str {
        match self {
            Op::InSpace { op, .. } => op.command_name(),
            Op::Collection { op, .. } => op.command_name().unwrap_or(OTHER),
            Op::Put { .. } => "SET",
            Op::PutMany { .. } | Op::PutManyUntil { .. } => "MSET",
            Op::Delete { .. } | Op::DeleteRange { .. } => "DEL",
            Op::Take { .. } => "GETDEL",
            Op::Increment { .. } => "INCRBY",
            Op::IncrementDecimal { .. } => "INCRBYFLOAT",
            Op::Append { .. } => "APPEND",
            Op::SetRange { .. } => "SETRANGE",
            Op::ChangeBits { .. } => "BITFIELD",
            Op::CombineBits { .. } => "BITOP",
            Op::SetDeadline { .. } | Op::ExpireIn { .. } => "EXPIRE",
            Op::Copy { remove_source: true, .. } => "RENAME",
            Op::CopyToSpace { remove_source: true, .. } => "MOVE",
            Op::Copy { .. } | Op::CopyToSpace { .. } => "COPY",
            Op::Rebuild { .. } => "RESTORE",
            Op::Get { .. } | Op::GetElements { .. } | Op::GetLength { .. } | Op::GetRange { .. } => "a read",
            Op::Scan { .. } | Op::Clock => "a read",
            Op::Clear => "FLUSHDB",
            Op::ClearAll => "FLUSHALL",
            Op::SwapSpaces { .. } => "SWAPDB",
            Op::Publish { .. } => "PUBLISH",
            Op::Evict { .. } => "an eviction",
            Op::SetMemoryLimit { .. } | Op::SetSetting { .. } => "a change of settings",
            Op::UnderRules { .. } | Op::Transaction { .. } | Op::Part { .. } => OTHER,
        }
    }
}
