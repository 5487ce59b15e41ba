//! Sends the idempotency keys of streams to a replica.
//!
//! | replica | in snapshots and payloads | as commands |
//! |---|---|---|
//! | `kv-node import` | yes | plain |
//! | Redis | no: they follow as commands | within a script |
//! | Valkey | no | no |
//!
//! Redis does not tell its version, and only 8.6.2 and later have both commands. The script ignores
//! their errors, so an older replica goes on. It also hides the refusal of a deleted entry.

use kv_node_rdb::write::Dialect;
use kv_store::{IdempotencyKey, StoredValueRef, StreamId, StreamRef};

use crate::node::export::commands::text;
use crate::node::export::edits::KeyCommands;

const CONFIGURE: &[u8] = b"redis.pcall('XCFGSET',KEYS[1],unpack(ARGV))";
const RECORD: &[u8] = b"for i=1,#ARGV,3 do redis.pcall('XIDMPRECORD',KEYS[1],unpack(ARGV,i,i+2)) end";
/// Most idempotency keys in one call of the script.
const RECORDED_COUNT_MAX: usize = 1000;

impl KeyCommands<'_> {
    pub(super) fn configure(&mut self, seconds: u64, count: u64, dialect: Dialect) {
        let options: [&[u8]; 4] = [b"IDMP-DURATION", &text(seconds), b"IDMP-MAXSIZE", &text(count)];
        match dialect {
            Dialect::Redis8 => self.add("XCFGSET", &options),
            Dialect::Redis => self.script(CONFIGURE, &options),
            Dialect::Valkey => {}
        }
    }

    pub(super) fn remember(&mut self, once: IdempotencyKey<'_>, id: StreamId, dialect: Dialect) {
        let arguments = [once.producer, once.message, &text(id)];
        match dialect {
            Dialect::Redis8 => self.add("XIDMPRECORD", &arguments),
            Dialect::Redis => self.script(RECORD, &arguments),
            Dialect::Valkey => {}
        }
    }

    /// Adds what the RDB form of a value lacks in this dialect.
    pub(super) fn complete(&mut self, stored: StoredValueRef<'_>, dialect: Dialect) {
        let (Dialect::Redis, Ok(stream)) = (dialect, StreamRef::of(Some(stored))) else { return };
        let Some(settings) = stream.deduplication() else { return };
        self.configure(settings.seconds, settings.count, dialect);
        let mut left = stream.remembered().filter(|(_, id)| stream.get(*id).is_some()).peekable();
        while left.peek().is_some() {
            let some = left.by_ref().take(RECORDED_COUNT_MAX);
            let arguments = some.flat_map(|(once, id)| [once.producer.to_vec(), once.message.to_vec(), text(id)]);
            self.script(RECORD, &arguments.collect::<Vec<_>>());
        }
    }

    fn script(&mut self, source: &[u8], arguments: &[impl AsRef<[u8]>]) {
        self.out.add_with(self.space, &[b"EVAL", source, b"1", self.key], arguments);
    }
}
