//! The commands that connect to a cluster take its address and credentials from a node's file.

use std::fs;
use std::process::Command;

use tempfile::TempDir;

use super::text;
use crate::cluster::certificates::{Authority, Validity};
use crate::cluster::{Cluster, eventually, free_port, kv_node};

/// A node with a password, which runs with a file alone.
struct Node {
    _cluster: Cluster,
    home: TempDir,
    address: String,
}

impl Node {
    /// `more` has further lines of the file `node.toml`.
    fn start(home: TempDir, more: &str) -> Node {
        let port = free_port();
        let address = format!("127.0.0.1:{port}");
        let peer = format!("127.0.0.1:{}", free_port());
        let dir = home.path().display();
        let settings = format!(
            "id = 1\ndir = '{dir}/data'\nlisten = '{address}'\npeer-listen = '{peer}'\npeers = '1={peer}'\n\
             password-file = '{dir}/password'\n{more}"
        );
        for (name, contents) in [("node.toml", &*settings), ("password", "secret\n"), ("wrong", "guess\n")] {
            fs::write(home.path().join(name), contents).expect("written");
        }
        let mut cluster = Cluster::prepare_one();
        cluster.use_arguments(1, port, &["serve", "--config", &format!("{dir}/node.toml")]);
        cluster.run(1);
        Node { _cluster: cluster, home, address }
    }

    /// Runs `kv-node` in the directory of the file, and returns what it prints.
    fn run(&self, line: &str, variables: &[(&str, &str)]) -> Result<String, String> {
        let mut command = Command::new(kv_node());
        command.args(line.split(' ')).envs(variables.iter().copied()).current_dir(&self.home);
        let output = command.output().expect("kv-node runs");
        if output.status.success() { Ok(text(&output)) } else { Err(text(&output)) }
    }

    fn expect_error(&self, line: &str, variables: &[(&str, &str)], cause: &str) {
        let error = self.run(line, variables).expect_err(line);
        assert!(error.contains(cause), "{line}: {error}");
    }
}

fn home() -> TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory")
}

#[test]
fn the_file_has_address_and_password_unless_flags_or_variables_do() {
    let node = Node::start(home(), "");
    let status = eventually("a healthy node", || node.run("status --check --config node.toml", &[]));
    assert!(status.contains(" was elected in term ") && !status.contains("has not heard"), "{status}");
    eventually("a backup", || node.run("backup --config node.toml --to backup", &[]));
    let restore = format!("restore backup --into {} --prefix a --config node.toml", node.address);
    for line in ["verify --config node.toml", "member list --config node.toml", &restore] {
        eventually(line, || node.run(line, &[]));
    }
    eventually("the variable names the file", || node.run("verify", &[("KV_CONFIG", "node.toml")]));

    let nowhere = format!("127.0.0.1:{}", free_port());
    node.expect_error(&format!("status --config node.toml --addr {nowhere}"), &[], &nowhere);
    node.expect_error("status --config node.toml", &[("KV_ADDR", &nowhere)], &nowhere);
    node.expect_error("status --config node.toml", &[("KV_LISTEN", &nowhere)], &nowhere);
    node.expect_error("status --config node.toml --password-file wrong", &[], "WRONGPASS");
    node.expect_error("status --config node.toml", &[("KV_PASSWORD_FILE", "wrong")], "WRONGPASS");
    node.expect_error("status --config node.toml --user app", &[], "--password-file <FILE>");
    node.expect_error("status --config /dev/null", &[], "on which port the node listens: add --addr");
    node.expect_error("status", &[], "--config FILE takes the address");

    // Commands that have an address, or need none, ignore the variable as earlier releases do.
    let backup = format!("backup --addr {} --to second", node.address);
    node.expect_error(&backup, &[("KV_CONFIG", "node.toml")], "NOAUTH");
    let missing = [("KV_CONFIG", "missing.toml")];
    node.run("backup verify backup", &missing).expect("it needs no file");
    node.run("restore backup --dir restored", &missing).expect("it needs no file");
    node.expect_error("import missing.rdb --dry-run", &missing, "missing.rdb");
}

#[test]
fn one_ca_for_servers_and_clients_needs_no_further_option() {
    let home = home();
    let authority = Authority::new();
    let trusted = authority.write(&home.path().join("ca.pem"));
    let [cert, key] = authority.issue(&home.path().join("node.pem"), Validity::Valid);
    // The certificate is not valid for the announced host.
    let tls = format!(
        "server-cert = '{cert}'\nserver-key = '{key}'\nclient-authority = '{trusted}'\nadvertise = 'localhost'"
    );
    let node = Node::start(home, &tls);
    eventually("a backup over mutual TLS", || node.run("backup --config node.toml --to backup", &[]));
}

#[test]
fn what_the_file_lacks_for_tls_is_named() {
    let home = home();
    let of_nodes = Authority::named("nodes");
    let of_clients = Authority::named("clients");
    of_nodes.write(&home.path().join("nodes.pem"));
    let trusted = of_clients.write(&home.path().join("clients.pem"));
    let [cert, key] = of_nodes.issue(&home.path().join("node.pem"), Validity::Valid);
    of_clients.issue(&home.path().join("admin.pem"), Validity::Valid);
    let node =
        Node::start(home, &format!("client-cert = '{cert}'\nclient-key = '{key}'\nclient-authority = '{trusted}'"));

    let as_admin = "health --config node.toml --tls-cert admin.pem --tls-key admin.key";
    eventually("a healthy node", || node.run(as_admin, &[("KV_TLS_AUTHORITY", "nodes.pem")]));
    eventually("the CA of the peers is tried", || node.run(as_admin, &[("KV_PEER_AUTHORITY", "nodes.pem")]));
    let chain = ["node.pem", "nodes.pem"].map(|name| fs::read(node.home.path().join(name)).expect("readable"));
    fs::write(node.home.path().join("chain.pem"), chain.concat()).expect("written");
    eventually("the chain is tried", || node.run(as_admin, &[("KV_SERVER_CERT", "chain.pem")]));
    node.expect_error(as_admin, &[], "add --tls-authority with the CA that signed it");
    node.expect_error(as_admin, &[("KV_TLS_AUTHORITY", "clients.pem")], "not signed by the CA in --tls-authority");
    // The node may close the connection before the client has read the alert.
    eventually("the missing certificate is named", || {
        let error = node.run("health --config node.toml --tls-authority nodes.pem", &[]).expect_err("it is refused");
        if error.contains("use --tls-cert and --tls-key") { Ok(()) } else { Err(error) }
    });
}
