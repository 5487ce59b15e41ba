//! A cluster in the setup that the manual recommends. Its nodes run on the files of `kv-node init`:
//! host names, TLS, a cluster key, a password, a memory limit, an archive and `--drop-in`.

use std::path::Path;
use std::sync::{Once, OnceLock};

use super::ports::{HTTP_PORT_OFFSET, PEER_PORT_OFFSET};
use super::{Cluster, Node, Setup, SetupFiles, eventually, free_init_port, kv_node};

/// A host name that needs no DNS, and leads only to loopback.
pub(super) const HOST: &str = "localhost";

/// What only a cluster from `init` has.
pub(super) struct Init {
    pub(super) files: SetupFiles,
    proxy_user: Once,
}

impl Cluster {
    /// Three nodes from `init`, with a leader and the proxy's user.
    pub fn start_from_init() -> Cluster {
        Cluster::start_from_init_with(3, Setup::default())
    }

    /// One node from `init`, with the proxy's user.
    pub fn start_one_from_init() -> Cluster {
        Cluster::start_from_init_with(1, Setup::default())
    }

    pub fn start_from_init_with(nodes_count: usize, setup: Setup) -> Cluster {
        let mut cluster = Cluster::prepare_from_init(nodes_count, setup);
        for id in 1..=nodes_count {
            cluster.run(id);
        }
        cluster.leader();
        cluster.create_proxy_user();
        cluster
    }

    /// Runs `init`, but starts no node.
    pub fn prepare_from_init(nodes_count: usize, setup: Setup) -> Cluster {
        assert!(!setup.cables, "the nodes of init dial each other directly");
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
        let ports: Vec<u16> = (0..nodes_count).map(|_| free_init_port()).collect();
        let addresses: Vec<String> = ports.iter().map(|port| format!("{HOST}:{port}")).collect();
        let program = setup.program.as_deref().unwrap_or_else(|| kv_node());
        let files = SetupFiles::create(program, dir.path(), &addresses, &dir.path().join("archive"));

        let node = |(id, port)| Node::from_init(id, dir.path(), &files, port, &setup.arguments);
        let mut nodes: Vec<Node> = (1..).zip(ports).map(node).collect();
        for (node, offset) in nodes.iter_mut().zip(setup.clock_offsets) {
            node.clock_offset = offset;
        }

        let Setup { program, variables, timeouts, memory_cap_bytes, .. } = setup;
        let init = Some(Init { files, proxy_user: Once::new() });
        let front = OnceLock::new();
        Cluster { dir, nodes, relays: Vec::new(), program, variables, timeouts, memory_cap_bytes, front, init }
    }

    /// The files of a cluster from `init`.
    pub fn files(&self) -> &SetupFiles {
        &self.init.as_ref().expect("the cluster is from init").files
    }

    /// Creates the proxy's user, as `init` tells the operator to. Only the first call has an
    /// effect, so that a test can change or delete the user.
    pub fn create_proxy_user(&self) {
        let init = self.init.as_ref().expect("the cluster is from init");
        let request = init.files.proxy_user_request();
        init.proxy_user.call_once(|| {
            let leader = self.leader();
            eventually("the proxy's user", || self.expect_success(leader, &request));

            // The proxy may log in at any node.
            for node in self.nodes.iter().filter(|node| node.process.is_some()) {
                self.await_writes(node.id);
            }
        });
    }

    /// [`Cluster::join`] through `init --add`.
    pub(super) fn join_from_init(&mut self) -> String {
        let id = self.nodes.len() + 1;
        let port = free_init_port();
        self.files().add(&format!("{HOST}:{port}"), 1);
        self.nodes.push(Node::from_init(id, self.dir.path(), self.files(), port, &[]));
        self.run(id);
        format!("{id}={HOST}:{}", port + PEER_PORT_OFFSET)
    }
}

impl Node {
    fn from_init(id: usize, dir: &Path, files: &SetupFiles, client_port: u16, more: &[String]) -> Node {
        let mut arguments = vec!["serve".to_owned()];
        for (option, path) in [("--config", files.config(id)), ("--dir", dir.join(format!("node{id}")))] {
            arguments.extend([option.to_owned(), path.display().to_string()]);
        }

        // Whatever the file says, the node must listen only on loopback.
        for (option, offset) in [("--listen", 0), ("--peer-listen", PEER_PORT_OFFSET), ("--http", HTTP_PORT_OFFSET)] {
            arguments.extend([option.to_owned(), format!("{HOST}:{}", client_port + offset)]);
        }
        Node::with_arguments(id, client_port, arguments, more)
    }
}
