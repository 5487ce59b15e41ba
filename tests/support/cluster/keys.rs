//! Files of cluster keys.

use std::fs;

use rustix::process::Signal;

use super::{Cluster, eventually};

impl Cluster {
    /// Replaces the key file of a node by one with a key for each hexadecimal digit. Returns the
    /// option that names the file.
    pub fn write_keys(&self, id: usize, digits: &str) -> String {
        let text: String = digits.chars().map(|digit| digit.to_string().repeat(64) + "\n").collect();
        let path = self.dir(id).with_extension("key");
        fs::write(path.with_extension("new"), text).expect("written");
        fs::rename(path.with_extension("new"), &path).expect("renamed");
        format!("--cluster-key-file={}", path.display())
    }

    /// Gives a running node other keys, and waits until it uses them.
    pub fn change_keys(&self, id: usize, digits: &str) {
        let reported = || eventually("a status", || self.ask(id).ok_or("no answer"))["cluster_keys"].take();
        let before = reported();

        self.write_keys(id, digits);
        self.process(id).signal(Signal::HUP);
        eventually("the new keys", || if reported() == before { Err(&before) } else { Ok(()) });
    }
}
