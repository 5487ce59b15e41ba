//! A password protects the data on every port, and access that is revoked ends.

mod peers;
mod revocation;

use std::path::Path;
use std::process::Command;

use crate::cluster::{kv_node, require};

#[test]
fn the_security_guide_says_what_each_port_tells_a_client_without_credentials() {
    require(&["python3", "ip"]);
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut walk = Command::new("unshare");
    walk.args(["-n", "python3"]).arg(root.join("tests/operations/access/ports.py")).arg(kv_node());
    let output = walk.output().expect("it runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let guide = std::fs::read_to_string(root.join("docs/security.md")).expect("the page is there");
    let rows = guide.lines().skip_while(|line| !line.starts_with('|')).take_while(|line| line.starts_with('|'));
    let found = String::from_utf8_lossy(&output.stdout);
    assert!(rows.eq(found.lines()), "the first table of docs/security.md should be:\n{found}");
}
