//! What the copies of a stream lack.

use crate::types::loss::Path::{
    ImportChanges, Rdb, Redis7Changes, Redis7Whole, Redis8Changes, Redis8Whole, RestoreInto,
};
use crate::types::loss::{Fact, Loss};

pub(crate) const ALL: &[Loss] = &[
    Loss {
        fact: Fact::SeenTimes,
        paths: &[RestoreInto, Redis7Changes, Redis8Changes, ImportChanges],
        reason: "no command of Redis sets the times of a consumer",
    },
    Loss {
        fact: Fact::ActiveTimes,
        paths: &[RestoreInto, Redis7Changes, Redis8Changes, ImportChanges],
        reason: "no command of Redis sets the times of a consumer",
    },
    Loss {
        fact: Fact::ActiveTimes,
        paths: &[Rdb, Redis7Whole, Redis8Whole],
        reason: "the RDB that Redis 7.0 can read has no field for them, and a replica does not tell its version",
    },
    Loss {
        fact: Fact::HugeDeliveryCounts,
        paths: &[RestoreInto, Redis7Changes, Redis8Changes, ImportChanges],
        reason: "RETRYCOUNT takes no greater number, and no reply shows one",
    },
    Loss {
        fact: Fact::OwnerOfReleased,
        paths: &[Redis7Whole, Redis7Changes, Redis8Whole, Redis8Changes],
        reason: "before Redis 8.8 each pending entry has a consumer, and a replica does not tell its version",
    },
    Loss {
        fact: Fact::PendingOfDeleted,
        paths: &[RestoreInto],
        reason: "no command of Redis makes an entry pending that was deleted",
    },
    Loss {
        fact: Fact::ReleasedOfDeleted,
        paths: &[Redis7Changes, Redis8Changes],
        reason: "before Redis 8.8 only XCLAIM changes a pending entry, and it drops one that was deleted",
    },
    Loss {
        fact: Fact::IdempotencyKeys,
        paths: &[Rdb, Redis7Whole, Redis7Changes],
        reason: "Redis 7 and Valkey have no field and no command for them",
    },
    Loss {
        fact: Fact::IdempotencyKeysOfDeleted,
        paths: &[Redis8Whole],
        reason: "the keys follow the value as XIDMPRECORD, which refuses a deleted entry",
    },
    Loss {
        fact: Fact::IdempotencyCounters,
        paths: &[RestoreInto, Redis8Whole, Redis8Changes, ImportChanges],
        reason: "no command of Redis sets them",
    },
];
