//! Only their owner has access to data directories, backups and archives.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rustix::process::Signal;

use super::Single;
use crate::cluster::{eventually, kv_node};

/// `kv-node` with a umask that restricts nothing.
fn without_umask(arguments: &[impl AsRef<str>]) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", "umask 0; exec \"$@\"", "sh"]).arg(kv_node()).args(arguments.iter().map(AsRef::as_ref));
    command.stdin(Stdio::null()).stdout(Stdio::null());
    command
}

fn is_open(path: &Path) -> bool {
    // A running node may have renamed the file.
    fs::metadata(path).is_ok_and(|metadata| metadata.permissions().mode() & 0o077 != 0)
}

/// Everything below a directory.
fn tree(dir: &Path) -> Vec<PathBuf> {
    let children = fs::read_dir(dir).into_iter().flatten().map(|entry| entry.expect("readable").path());
    children.flat_map(|child| tree(&child).into_iter().chain([child])).collect()
}

#[test]
fn everything_that_holds_data_is_created_private() {
    let home = tempfile::tempdir().expect("temporary directory");
    let [data, archive, backup, restored] =
        ["data", "archive", "backup", "restored"].map(|name| home.path().join(name).display().to_string());
    let mut node =
        Single::at(data.as_ref(), tempfile::tempdir().expect("a directory"), &[&format!("--archive={archive}")]);
    node.start(without_umask(&node.arguments).stderr(Stdio::null()));
    node.serves();
    eventually("an object in the archive", || {
        tree(archive.as_ref()).into_iter().find(|path| path.is_file()).ok_or("none")
    });
    let run = |arguments: &[&str]| {
        let output = without_umask(arguments).output().expect("it runs");
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    };
    run(&["backup", "--addr", &format!("127.0.0.1:{}", node.port), "--to", &backup]);
    node.signal(Signal::TERM);
    node.wait();
    run(&["restore", &backup, "--dir", &restored]);
    run(&["recover", "apply", "--dir", &data]);
    let open: Vec<PathBuf> = tree(home.path()).into_iter().filter(|path| is_open(path)).collect();
    assert_eq!(open, [] as [PathBuf; 0]);
}

#[test]
fn an_open_data_directory_is_closed_unless_it_is_shared() {
    let mut node = Single::new(&[]);
    let data = node.dir.path().join("node");
    let start_and_stop = |node: &mut Single| {
        let log = node.dir.path().join("stderr");
        node.start(node.command().stderr(fs::File::create(&log).expect("created")));
        node.serves();
        node.signal(Signal::TERM);
        node.wait();
        fs::read_to_string(log).expect("readable")
    };
    let dirs = [data.clone(), data.join("log"), data.join("checkpoints")];
    let open_all =
        || dirs.iter().for_each(|dir| fs::set_permissions(dir, Permissions::from_mode(0o755)).expect("it exists"));
    start_and_stop(&mut node);

    open_all();
    start_and_stop(&mut node);
    assert_eq!(dirs.each_ref().map(|dir| is_open(dir)), [false; 3]);

    open_all();
    fs::write(data.join("of-another-program"), "").expect("written");
    let log = start_and_stop(&mut node);
    assert!(log.contains("is accessible to other users") && log.contains("of-another-program"), "{log}");
    assert_eq!(dirs.each_ref().map(|dir| is_open(dir)), [true, false, false]);
}
