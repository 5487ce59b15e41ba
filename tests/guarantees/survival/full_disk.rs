//! On a full disk, data can still be deleted, and the node goes on when that has made room.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use redis::Commands;
use rustix::process::Signal;

use super::Single;
use crate::cluster::{SHORT_WRITE_TIMEOUT, eventually, free_port, http, run_kv_node};

/// A small file system in memory. Drop it before the directory around it, which cannot be removed
/// otherwise.
pub(crate) struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Makes the directory a file system of this size.
    pub(crate) fn mount(dir: &Path, mebibytes: u32) -> SmallDisk {
        std::fs::create_dir_all(dir).expect("created");
        let size = format!("size={mebibytes}m");
        let mut command = Command::new("mount");
        command.args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(dir).stderr(Stdio::null());
        assert!(command.status().expect("mount runs").success(), "only root can mount a file system");
        SmallDisk(dir.to_owned())
    }

    /// Takes all the room that is left.
    pub(crate) fn fill(&self) {
        let mut file = File::create(self.0.join("ballast")).expect("created");
        let full = (0..).find_map(|_| file.write_all(&[0; 4096]).err()).expect("the disk is small");
        assert_eq!(full.kind(), io::ErrorKind::StorageFull);
    }

    /// Gives the room back.
    pub(crate) fn make_room(&self) {
        std::fs::remove_file(self.0.join("ballast")).expect("removed");
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Processes that still use it can go on, and it is gone when they end.
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

#[test]
fn deletes_make_room_on_a_full_disk() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    let home = dir.path().join("disk/node");
    let disk = SmallDisk::mount(&dir.path().join("disk"), 48);
    let other = dir.path().join("disk/of another program");
    std::fs::write(&other, vec![7; 8 << 20]).expect("written");
    let (segment, http_port) = ("--log-segment-bytes=1048576", free_port());
    let http = format!("--http=127.0.0.1:{http_port}");
    let mut node = Single::at(&home, dir, &[segment, "--checkpoint-log-bytes=2097152", &http, SHORT_WRITE_TIMEOUT]);
    let mut command = node.command();
    node.start(&mut command);
    node.serves();
    let reserve = home.join("checkpoints/reserve");
    eventually("a reserve", || if reserve.exists() { Ok(()) } else { Err("none yet") });

    let (mut connection, value) = (node.connection(), vec![7_u8; 200_000]);
    let refused = (0..1000).find_map(|key| connection.set::<_, _, ()>(key, &value).err()).expect("the disk gets full");
    eventually("only what adds data is refused", || {
        let error = connection.set::<_, _, ()>("more", &value).expect_err("the disk is full").to_string();
        if error.contains("only commands that remove data") { Ok(()) } else { Err(format!("{error}, after {refused}")) }
    });
    assert_eq!(connection.get::<_, Vec<u8>>(0).expect("reads go on"), value);
    let status = run_kv_node(&["status", "--json", "--addr", &format!("127.0.0.1:{}", node.port)]);
    let status: serde_json::Value = serde_json::from_slice(&status.stdout).expect("JSON");
    assert_eq!(status["nodes"][0]["disk_low"], true, "{status:#}");
    assert_eq!(status["nodes"][0]["disk_full"], true, "{status:#}");
    let check = run_kv_node(&["status", "--check", "--addr", &format!("127.0.0.1:{}", node.port)]);
    assert_eq!(check.status.code(), Some(1), "{check:?}");
    // Clients must get to it, since they can make room.
    http::await_ready(http_port);
    assert!(http::get(http_port, "/metrics").1.contains("kv_disk_full 1\n"));

    // It takes what the log does not have yet.
    disk.fill();
    let refused = (0..1000).find_map(|key| connection.del::<_, ()>(format!("{key:060000}")).err());
    assert!(refused.is_some(), "deletes need room as well");
    let address = format!("127.0.0.1:{}", node.port);
    http::expect_not_ready(http_port, &address, "disk", "this node's log cannot grow; free up disk space");
    std::fs::remove_file(other).expect("removed");
    eventually("the node can delete again", || connection.del::<_, ()>("absent"));

    assert_eq!(connection.del::<_, u64>(0).expect("deletes go on"), 1);
    redis::cmd("FLUSHALL").exec(&mut connection).expect("deletes go on");
    // The next checkpoint is small, and allows the log to be truncated.
    eventually("writes are accepted again", || connection.set::<_, _, ()>("again", &value));
    http::await_ready(http_port);
    drop(disk);
}

/// A checkpoint that cannot be finished would take the last room from the log.
#[test]
fn a_checkpoint_begins_only_if_there_is_room_for_it() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    let home = dir.path().join("disk/node");
    let disk = SmallDisk::mount(&dir.path().join("disk"), 64);
    let mut node = Single::at(&home, dir, &["--log-segment-bytes=16777216"]);
    let mut command = node.command();
    node.start(&mut command);
    node.serves();
    let mut connection = node.connection();
    (0..80).for_each(|key| connection.set(key, vec![7_u8; 100_000]).expect("confirmed"));
    let files = || {
        let files = std::fs::read_dir(home.join("checkpoints")).expect("readable");
        let mut names: Vec<_> = files.map(|file| file.expect("readable").file_name()).collect();
        names.sort();
        names
    };
    let before = files();
    disk.fill();
    let refused = redis::cmd("SAVE").exec(&mut connection).expect_err("there is no room").to_string();
    assert!(refused.contains("8 MiB needed, 0 MiB free"), "{refused}");
    assert_eq!(files(), before, "nothing was begun");
    disk.make_room();
    redis::cmd("SAVE").exec(&mut connection).expect("there is room");
    assert_ne!(files(), before);
    drop(disk);
}

/// Two checkpoints with all data leave no room for a third one, even if that is smaller.
#[test]
fn deleting_a_part_of_the_data_makes_room() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    let home = dir.path().join("disk/node");
    let disk = SmallDisk::mount(&dir.path().join("disk"), 64);
    let mut node = Single::at(&home, dir, &["--log-segment-bytes=4194304"]);
    let mut command = node.command();
    node.start(&mut command);
    node.serves();
    let (mut connection, value) = (node.connection(), vec![7_u8; 100_000]);
    (0..100).for_each(|key| connection.set(key, &value).expect("confirmed"));
    for _ in 0..2 {
        connection.incr::<_, _, u64>("count", 1).expect("confirmed");
        redis::cmd("SAVE").exec(&mut connection).expect("there is room");
    }
    let reserve = home.join("checkpoints/reserve");
    eventually("a reserve", || if reserve.exists() { Ok(()) } else { Err("none yet") });
    disk.fill();
    let end = (100..1000).find(|key| connection.set::<_, _, ()>(key, &value).is_err()).expect("the disk is full");
    // Whoever starts it again changes nothing.
    node.signal(Signal::KILL);
    node.wait();
    node.start(&mut command);
    let mut connection = node.connection();
    eventually("only what adds data is refused", || {
        let error = connection.set::<_, _, ()>(end, &value).expect_err("the disk is full").to_string();
        if error.contains("only commands that remove data") { Ok(()) } else { Err(error) }
    });
    let kept = end - 50;
    (0..kept).for_each(|key| assert_eq!(connection.del::<_, u64>(key), Ok(1)));
    eventually("writes are accepted again", || connection.set::<_, _, ()>("again", &value));

    node.signal(Signal::KILL);
    node.wait();
    node.start(&mut command);
    let mut connection = node.connection();
    assert_eq!(eventually("it has its data", || connection.strlen::<_, usize>(kept)), value.len());
    assert_eq!(connection.exists(kept - 1), Ok(false));
    drop(disk);
}
