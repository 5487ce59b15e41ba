//! Traits that give the command line some private fields of a node and of its options.

use std::sync::Arc;

use kv_node_archive::{Archive, Turns};

use crate::monitor::slow::Slow;
use crate::node::Node;
use crate::node::options::{About, Configured, MessageLimit, NodeOptions, ShardOptions};
use crate::node::process::Process;
use crate::replication::Replication;
use crate::shards::Shards;
use crate::shards::map::Shard;
use crate::users::Access;
use crate::users::passwords::Passwords;
use crate::users::tls::client_tls::ClientTls;
use crate::users::tls::peers::PeerSecurity;

pub trait NodeExt {
    fn about(&self) -> &About;
    fn options(&self) -> &NodeOptions;
    fn replication(&self) -> &Arc<Replication>;
    fn access(&self) -> &Arc<Access>;
    fn turns(&self) -> &Arc<Turns>;
    fn slow(&self) -> &Slow;
    fn process(&self) -> &Process;
    fn shards(&self) -> Option<&Arc<Shards>>;
    fn client_address(&self) -> &str;
    fn whole_shard(&self) -> Shard;
}

impl NodeExt for Node {
    fn about(&self) -> &About {
        &self.about
    }

    fn options(&self) -> &NodeOptions {
        &self.options
    }

    fn replication(&self) -> &Arc<Replication> {
        &self.replication
    }

    fn access(&self) -> &Arc<Access> {
        &self.access
    }

    fn turns(&self) -> &Arc<Turns> {
        &self.turns
    }

    fn slow(&self) -> &Slow {
        &self.slow
    }

    fn process(&self) -> &Process {
        &self.process
    }

    fn shards(&self) -> Option<&Arc<Shards>> {
        self.shards.as_ref()
    }

    fn client_address(&self) -> &str {
        Node::client_address(self)
    }

    fn whole_shard(&self) -> Shard {
        Node::whole_shard(self)
    }
}

pub trait NodeOptionsExt {
    fn shard(&self) -> Option<&ShardOptions>;
    fn archive(&self) -> Option<&Arc<Archive>>;
    fn set_message_limit(&mut self, limit: MessageLimit);
    fn set_spare_files_count(&mut self, spare_files_count: usize);
    fn set_shard(&mut self, shard: Option<ShardOptions>);
    fn set_sentinel_port(&mut self, sentinel_port: Option<u16>);
    fn set_holds_upgrade(&mut self, holds_upgrade: bool);
    fn set_configured(&mut self, configured: Configured);
    fn set_tls(&mut self, tls: Option<ClientTls>);
    fn set_peer_security(&mut self, peer_security: PeerSecurity);
    fn set_passwords(&mut self, passwords: Option<Passwords>);
    fn set_archive(&mut self, archive: Option<Arc<Archive>>);
}

impl NodeOptionsExt for NodeOptions {
    fn shard(&self) -> Option<&ShardOptions> {
        self.shard.as_ref()
    }

    fn archive(&self) -> Option<&Arc<Archive>> {
        self.archive.as_ref()
    }

    fn set_message_limit(&mut self, limit: MessageLimit) {
        *self.message_limit.write() = limit;
    }

    fn set_spare_files_count(&mut self, spare_files_count: usize) {
        self.spare_files_count = spare_files_count;
    }

    fn set_shard(&mut self, shard: Option<ShardOptions>) {
        self.shard = shard;
    }

    fn set_sentinel_port(&mut self, sentinel_port: Option<u16>) {
        self.sentinel_port = sentinel_port;
    }

    fn set_holds_upgrade(&mut self, holds_upgrade: bool) {
        self.holds_upgrade = holds_upgrade;
    }

    fn set_configured(&mut self, configured: Configured) {
        self.configured = configured;
    }

    fn set_tls(&mut self, tls: Option<ClientTls>) {
        self.tls = tls;
    }

    fn set_peer_security(&mut self, peer_security: PeerSecurity) {
        self.peer_security = peer_security;
    }

    fn set_passwords(&mut self, passwords: Option<Passwords>) {
        self.passwords = passwords;
    }

    fn set_archive(&mut self, archive: Option<Arc<Archive>>) {
        self.archive = archive;
    }
}
