//! What the command prints: the files that it has written, and the commands to run next.

use std::path::Path;

use kv_server::unstable::options::join_address;

use super::node::{CONFIG, INSTALLER, Signer, TLS_FILES};
use super::placement::{self, Placed};
use super::services::{CREATE_USER, haproxy_server, prometheus_target, shard_job};
use crate::cli::cert::authority::CERTIFICATE_DAYS;
use crate::cli::shell::{program, quote};

/// The commands for the folders in a directory.
pub(super) struct Steps<'a> {
    pub(super) dir: &'a Path,
    /// Whether the nodes run under systemd, which takes only one folder on each machine.
    pub(super) uses_unit: bool,
}

pub(super) fn after_create(steps: &Steps<'_>, nodes: &[Placed], proxies: &[String]) -> String {
    let dir = steps.dir;
    let first = &nodes[0];
    let mut folders = vec![
        ("clients", "the password and the CA certificate, for your applications"),
        ("proxy", "the settings of kv-node proxy, for each machine with an application"),
        ("haproxy", "the configuration of a load balancer"),
        ("prometheus", "the scrape configuration and the alerts"),
        ("authority", "the CA and its private key, which no node needs"),
    ];
    folders.retain(|(name, _)| dir.join(name).exists());
    let text = format!("Wrote {}:\n{}", dir.display(), steps.table(nodes, &folders));

    let client = steps.client(first);
    format!(
        "{text}\n{}\n\
         Check the cluster:\n  {}\n\n\
         Connect, and create the users for the proxy and for Prometheus:\n  \
           export REDISCLI_AUTH=$(cat {})\n  {client} ping\n  {client} < {}\n  {client} < {}\n\n\
         {}Keep {} secret, and back it up. You need it to add a node, and to renew the\n\
         certificates within {CERTIFICATE_DAYS} days.",
        steps.copy_and_start(nodes),
        steps.on_node(first, "doctor --production"),
        steps.path("clients/password"),
        steps.path(&format!("proxy/{CREATE_USER}")),
        steps.path(&format!("prometheus/{CREATE_USER}")),
        steps.start_proxies(proxies),
        dir.display(),
    )
}

/// `model` is the folder whose settings and secrets the new node has got.
pub(super) fn after_add(steps: &Steps<'_>, all: &[Placed], new: &Placed, model: &Path) -> String {
    let machine = &new.machine;
    let add = format!("member add {}", quote(machine.as_peer().as_ref()));
    let services = if all.iter().all(|node| node.shard == new.shard && node.config == CONFIG) {
        format!("line to your haproxy.cfg:\n{}\nAppend this target to your prometheus.yml", haproxy_server(machine))
    } else {
        format!("target to the job {} in your prometheus.yml", shard_job(new.shard))
    };
    format!(
        "Wrote {} for node {}. It has the settings and the secrets of\n{}. If the cluster key or the password has \
         changed since, update them in the new folder.\n\n{}\n\
         Add it to the cluster, through any running member:\n  {}\n\n\
         Append this to KV_ADDR in each proxy.env, for the next start of the proxy:\n  ,{}\n\
         Append this {services}:\n{}",
        steps.dir.join(&new.folder).display(),
        machine.id,
        model.display(),
        steps.copy_and_start(std::slice::from_ref(new)),
        steps.on_node(&placement::of_shard(all, new.shard)[0], &add),
        machine.client_address(),
        prometheus_target(machine),
    )
}

/// `installed` has the host and the folder of each node that runs under systemd.
pub(super) fn after_renew(dir: &Path, signer: &Signer, count: usize, installed: &[(&str, &Path)]) -> String {
    let days = signer.authority.certificate_days();
    let mut text = format!("Renewed the certificates in {} for {days} days, {count} in all.", dir.display());
    if !signer.common_hosts.is_empty() {
        text += &format!(" Each also names {}.", signer.common_hosts.join(", "));
    }
    if days < CERTIFICATE_DAYS {
        text += " The CA expires then: see Rotate certificates in docs/security.md.";
    }
    text += "\nThe nodes need no restart, and the clients no change.";
    if installed.is_empty() {
        return format!(
            "{text} If a node runs from a copy of its folder, copy these files there: {}",
            TLS_FILES.join(" ")
        );
    }

    text += "\n\nInstall them:";
    for (host, folder) in installed {
        let name = folder.file_name().map(quote).unwrap_or_default();
        let files = TLS_FILES.map(|file| format!("{name}/{file}")).join(" ");
        let install = format!("sudo install -m 640 -g kv {files} /etc/kv && rm -r {name}");
        text += &format!("\n  scp -rp {} {}", quote(folder.as_os_str()), quote(join_address(host, "").as_ref()));
        text += &format!("\n  ssh -t {host} {}", quote(install.as_ref()));
    }
    text
}

impl Steps<'_> {
    /// A file in the directory, as a word for a shell.
    pub(super) fn path(&self, name: &str) -> String {
        quote(self.dir.join(name).as_os_str())
    }

    /// A line for each node, and for each of the other folders with its purpose.
    pub(super) fn table(&self, nodes: &[Placed], folders: &[(&str, &str)]) -> String {
        let width = nodes.iter().map(|node| node.folder.len()).max().unwrap_or(0).max(10);
        let mut text = String::new();
        for Placed { machine, shard, folder, config, .. } in placement::by_folder(nodes).concat() {
            let of_shard = if config == CONFIG { String::new() } else { format!(" of shard {shard}") };
            let ports =
                format!("clients {}, peers {}, HTTP {}", machine.client_port, machine.peer_port, machine.http_port);
            text += &format!("  {folder:width$}  node {}{of_shard}, with the ports: {ports}\n", machine.id);
        }
        for (name, purpose) in folders {
            text += &format!("  {name:width$}  {purpose}\n");
        }
        text
    }

    pub(super) fn copy_and_start(&self, nodes: &[Placed]) -> String {
        self.copy(nodes).map(|copy| copy + "\n").unwrap_or_default() + &self.start(nodes)
    }

    /// The paragraph that installs the folders of these nodes, if they run under systemd.
    pub(super) fn copy(&self, nodes: &[Placed]) -> Option<String> {
        if !self.uses_unit {
            return None;
        }

        let mut text = "With kv-node installed on each machine, copy its folder there:\n".to_owned();
        for neighbors in placement::by_folder(nodes) {
            let Placed { machine, folder, .. } = neighbors[0];
            text += &format!("  scp -rp {} {}\n", self.path(folder), quote(join_address(&machine.host, "").as_ref()));
            text += &format!("  ssh -t {} 'sudo sh {folder}/{INSTALLER} && rm -r {folder}'\n", machine.host);
        }
        Some(text)
    }

    /// The paragraph that starts these nodes.
    pub(super) fn start(&self, nodes: &[Placed]) -> String {
        if !self.uses_unit {
            let commands: String = nodes.iter().map(|node| format!("  {}\n", self.on_node(node, "serve"))).collect();
            return format!("Start each node on its machine. Its folder works in any place:\n{commands}");
        }

        let mut text = "Start each node:\n".to_owned();
        for neighbors in placement::by_folder(nodes) {
            let units: Vec<String> = neighbors.iter().map(|node| node.unit()).collect();
            text +=
                &format!("  ssh -t {} sudo systemctl enable --now {}\n", neighbors[0].machine.host, units.join(" "));
        }
        text
    }

    /// A paragraph, unless there are no hosts.
    fn start_proxies(&self, hosts: &[String]) -> String {
        if hosts.is_empty() {
            return String::new();
        }

        let mut text = "With kv-node installed on each machine with an application, start its proxy:\n".to_owned();
        for host in hosts {
            text += &self.install_proxy(host);
            text += &format!("  ssh -t {host} sudo systemctl enable --now kv-node-proxy.socket kv-node-proxy\n");
        }
        text + "\n"
    }

    pub(super) fn install_proxy(&self, host: &str) -> String {
        // The copy is removed afterwards, so its name must not be that of another folder.
        let copy = quote(join_address(host, "kv-proxy-setup").as_ref());
        let install = format!("sudo sh kv-proxy-setup/{INSTALLER} && rm -r kv-proxy-setup");
        format!("  scp -rp {} {copy}\n  ssh -t {host} '{install}'\n", self.path("proxy"))
    }

    /// A subcommand of kv-node that runs with the configuration of a node.
    pub(super) fn on_node(&self, Placed { machine, folder, config, .. }: &Placed, subcommand: &str) -> String {
        if self.uses_unit {
            format!("ssh -t {} \"sudo -u kv kv-node {subcommand} --config /etc/kv/{config}\"", machine.host)
        } else {
            format!("{} {subcommand} --config {}", program(), self.path(&format!("{folder}/{config}")))
        }
    }

    fn client(&self, Placed { machine, .. }: &Placed) -> String {
        let authority = self.path("clients/authority.pem");
        format!("redis-cli -h {} -p {} --tls --cacert {authority}", machine.host, machine.client_port)
    }
}
