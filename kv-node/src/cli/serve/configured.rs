//! The settings that a node reports, so that `kv-node doctor` can compare it with the others.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use kv_node_archive::Address;
use kv_server::FollowerMode;
use kv_server::unstable::options::Configured;

use super::election_timeout::ElectionTimeout;
use super::{ServeArgs, drop_in};

impl ServeArgs {
    /// The settings with which a client or an operator would notice a failover if they differed.
    /// Addresses, files and the limits that follow from the size of a machine are not among them.
    pub(in crate::cli) fn configured(&self) -> Configured {
        let set_or_not = |is_set: bool| if is_set { "set" } else { "not set" }.to_owned();
        let time = |time: Duration| format!("{time:?}");
        let follower_mode = match self.follower_mode {
            FollowerMode::Forward => "forward",
            FollowerMode::Redirect => "redirect",
        };
        let election_timeout = match self.election_timeout_ms {
            ElectionTimeout::Auto => "auto".to_owned(),
            ElectionTimeout::Fixed(timeout) => time(timeout),
        };

        let mut settings = BTreeMap::from([
            ("at-least-once-pops", self.at_least_once_pops.to_string()),
            ("client-authority", set_or_not(self.client_tls.as_ref().is_some_and(|tls| tls.asks_clients()))),
            ("client-cert", set_or_not(self.client_tls.is_some())),
            ("client-output-buffer-limit", self.client_output_buffer_limit.to_string()),
            ("databases", self.databases.to_string()),
            ("election-timeout-ms", election_timeout),
            ("follower-mode", follower_mode.to_owned()),
            ("lease-reads", self.lease_reads.to_string()),
            ("password-file", set_or_not(self.password_file.is_some())),
            ("report-as-primary", self.report_as_primary.to_string()),
            ("script-timeout-ms", time(Duration::from_millis(self.script_timeout_ms))),
            ("sentinel-name", self.sentinel_name.clone()),
            ("short-lease-reads", self.short_lease_reads.to_string()),
            ("strict-ping", self.strict_ping.to_string()),
            ("tls-listen", set_or_not(self.tls_listen.is_some())),
            ("write-timeout-ms", time(Duration::from_millis(self.write_timeout_ms))),
        ]);
        settings.extend(drop_in::PARTS.into_iter().zip(self.drop_in.parts().map(|is_on| is_on.to_string())));

        let mut archive_directory = None;
        if let Some(archive) = self.archive.options() {
            settings.extend([
                ("archive", archive.address.to_string().trim_end_matches('/').to_owned()),
                ("archive-copy-interval", time(archive.copy_interval)),
                ("archive-interval", time(archive.interval)),
                ("archive-keep", archive.keep.map_or_else(|| set_or_not(false), time)),
            ]);
            if let Address::Directory(path) = archive.address {
                archive_directory = Some(path);
            }
        }

        let settings = settings.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        Configured {
            settings,
            given_options: self.given_options.0.clone(),
            archive_directory,
            secret_files: self.secret_files(),
            recovery_flags: self.recovery_flags(),
        }
    }

    fn secret_files(&self) -> Vec<PathBuf> {
        let files = [
            self.cluster_key_file.as_deref(),
            self.password_file.as_deref(),
            self.client_tls.as_ref().map(|tls| tls.client_key.as_path()),
            self.peer_tls.as_ref().map(|tls| tls.peer_key.as_path()),
            self.archive.env_file(),
        ];
        let distinct: BTreeSet<&Path> = files.into_iter().flatten().collect();
        distinct.into_iter().map(Path::to_owned).collect()
    }

    fn recovery_flags(&self) -> Vec<String> {
        let flags =
            [("--trust-older-copy", self.trust_older_copy), ("--ignore-other-clusters", self.ignore_other_clusters)];
        flags.into_iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag.to_owned()).collect()
    }
}
