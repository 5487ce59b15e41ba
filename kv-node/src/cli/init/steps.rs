//! What the command prints: the files that it has written, and the commands to run next.

use std::path::Path;

use kv_server::options::join_address;

use super::machine::Machine;
use super::node::{CONFIG, INSTALLER, Signer, TLS_FILES, Template};
use super::services::{CREATE_USER, haproxy_server, prometheus_target};
use crate::cli::cert::authority::CERTIFICATE_DAYS;
use crate::cli::shell::{program, quote};

/// The commands for the folders in a directory.
struct Steps<'a> {
    dir: &'a Path,
    template: &'a Template,
}

pub(super) fn after_create(dir: &Path, template: &Template, proxies: &[String]) -> String {
    let steps = Steps { dir, template };
    let machines = &template.machines;
    let first = &machines[0];

    let mut text = format!("Wrote {}:\n", dir.display());
    let width = machines.iter().map(|machine| machine.folder_name(machines).len()).max().unwrap_or(0).max(10);
    for machine in machines {
        let ports = format!("clients {}, peers {}, HTTP {}", machine.client_port, machine.peer_port, machine.http_port);
        text += &format!("  {:width$}  node {}, with the ports: {ports}\n", machine.folder_name(machines), machine.id);
    }
    for (name, purpose) in [
        ("clients", "the password and the CA certificate, for your applications"),
        ("proxy", "the settings of kv-node proxy, for each machine with an application"),
        ("haproxy", "the configuration of a load balancer"),
        ("prometheus", "the scrape configuration and the alerts"),
        ("authority", "the CA and its private key, which no node needs"),
    ] {
        text += &format!("  {name:width$}  {purpose}\n");
    }

    let client = steps.client(first);
    format!(
        "{text}\n{}\n\
         Check the cluster:\n  {}\n\n\
         Connect, and create the users for the proxy and for Prometheus:\n  \
           export REDISCLI_AUTH=$(cat {})\n  {client} ping\n  {client} < {}\n  {client} < {}\n\n\
         {}Keep {} secret, and back it up. You need it to add a node, and to renew the\n\
         certificates within {CERTIFICATE_DAYS} days.",
        steps.start(machines),
        steps.on_node(first, "doctor --production"),
        steps.path("clients/password"),
        steps.path(&format!("proxy/{CREATE_USER}")),
        steps.path(&format!("prometheus/{CREATE_USER}")),
        steps.start_proxies(proxies),
        dir.display(),
    )
}

/// `model` is the folder whose settings and secrets the new node has got.
pub(super) fn after_add(dir: &Path, template: &Template, machine: &Machine, model: &Path) -> String {
    let steps = Steps { dir, template };
    let add = format!("member add {}", quote(machine.as_peer().as_ref()));
    format!(
        "Wrote {} for node {}. It has the settings and the secrets of\n{}. If the cluster key or the password has \
         changed since, update them in the new folder.\n\n{}\n\
         Add it to the cluster, through any running member:\n  {}\n\n\
         Append this to KV_ADDR in each proxy.env, for the next start of the proxy:\n  ,{}\n\
         Append this line to your haproxy.cfg:\n{}\n\
         Append this target to your prometheus.yml:\n{}",
        dir.join(machine.folder_name(&template.machines)).display(),
        machine.id,
        model.display(),
        steps.start(std::slice::from_ref(machine)),
        steps.on_node(&template.machines[0], &add),
        machine.client_address(),
        haproxy_server(machine),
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
    fn path(&self, name: &str) -> String {
        quote(self.dir.join(name).as_os_str())
    }

    /// Whether the nodes run under systemd, which starts only one on each machine.
    fn uses_unit(&self) -> bool {
        self.template.files.has(INSTALLER)
    }

    fn config_in_folder(&self, machine: &Machine) -> String {
        self.path(&format!("{}/{CONFIG}", machine.folder_name(&self.template.machines)))
    }

    fn start(&self, machines: &[Machine]) -> String {
        if !self.uses_unit() {
            let mut text = "Start each node on its machine. Its folder works in any place:\n".to_owned();
            for machine in machines {
                text += &format!("  {} serve --config {}\n", program(), self.config_in_folder(machine));
            }
            return text;
        }

        let mut copy = "With kv-node installed on each machine, copy its folder there:\n".to_owned();
        let mut start = "Start each node:\n".to_owned();
        for machine in machines {
            let host = &machine.host;
            let folder = machine.folder_name(&self.template.machines);
            let home = quote(join_address(host, "").as_ref());
            copy += &format!("  scp -rp {} {home}\n", self.path(&folder));
            copy += &format!("  ssh -t {host} 'sudo sh {folder}/{INSTALLER} && rm -r {folder}'\n");
            start += &format!("  ssh -t {host} sudo systemctl enable --now kv-node\n");
        }
        format!("{copy}\n{start}")
    }

    /// A paragraph, unless there are no hosts.
    fn start_proxies(&self, hosts: &[String]) -> String {
        if hosts.is_empty() {
            return String::new();
        }

        let mut text = "With kv-node installed on each machine with an application, start its proxy:\n".to_owned();
        for host in hosts {
            // The copy is removed afterwards, so its name must not be that of another folder.
            let copy = quote(join_address(host, "kv-proxy-setup").as_ref());
            text += &format!("  scp -rp {} {copy}\n", self.path("proxy"));
            text += &format!("  ssh -t {host} 'sudo sh kv-proxy-setup/{INSTALLER} && rm -r kv-proxy-setup'\n");
            text += &format!("  ssh -t {host} sudo systemctl enable --now kv-node-proxy.socket kv-node-proxy\n");
        }
        text + "\n"
    }

    /// A subcommand of kv-node that runs with the configuration of a node.
    fn on_node(&self, machine: &Machine, subcommand: &str) -> String {
        if self.uses_unit() {
            format!("ssh -t {} \"sudo -u kv kv-node {subcommand} --config /etc/kv/{CONFIG}\"", machine.host)
        } else {
            format!("{} {subcommand} --config {}", program(), self.config_in_folder(machine))
        }
    }

    fn client(&self, machine: &Machine) -> String {
        let authority = self.path("clients/authority.pem");
        format!("redis-cli -h {} -p {} --tls --cacert {authority}", machine.host, machine.client_port)
    }
}
