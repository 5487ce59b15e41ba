//! The cluster of the setup guide with an application, and the steps that several runbooks share.

use std::ops::Deref;
use std::time::UNIX_EPOCH;

use serde_json::Value;

use super::books::Runbooks;
use super::network::{Network, REDIS_CLI, commands_under, host, on, tool};
use super::pages::Page;
use super::reader;
use crate::cluster::{eventually, require};

/// The time in the examples of the pages.
pub(super) const EXAMPLE_TIME: &str = "2026-05-01 12:00:00 UTC";
/// The application's keys, each with its own name as its value. They are on both of two shards.
pub(super) const KEYS: [&str; 2] = ["shop:{a}", "shop:{b}"];
/// The id of a cluster in the examples of the pages.
const EXAMPLE_CLUSTER: &str = "4f2a9c01d7e3";
const TLS_CLIENT: &str = "redis-cli -c --tls --cacert kv-setup/clients/authority.pem -p 7001";

pub(super) struct Production {
    network: Network,
    pub(super) books: Runbooks,
    /// What `kv-node init` has printed.
    pub(super) printed: String,
    /// The machines whose only node is that of shard 2, with its own unit, file and directory.
    pub(super) of_second_shard: Vec<usize>,
    /// The setup steps 3 and 4, for the first three machines.
    copy_and_start: String,
    has_reader: bool,
}

impl Deref for Production {
    type Target = Network;

    fn deref(&self) -> &Network {
        &self.network
    }
}

impl Production {
    /// Installs kv-node on so many machines, and runs the cluster on the first three. A
    /// [reader] runs beside it.
    pub(super) fn start(machines_count: usize) -> Production {
        require(&["curl"]);
        let mut cluster = Production::start_with(machines_count, &format!("--proxy {}", host(reader::MACHINE)));
        reader::start(&cluster, &cluster.printed, KEYS[0]);
        reader::expect_served(&cluster, "1");
        cluster.has_reader = true;
        cluster
    }

    /// Like [`Production::start`], with further options for `init`, and without a reader.
    pub(super) fn start_with(machines_count: usize, options: &str) -> Production {
        require(&["ip", "nsenter", "setpriv", "systemd-sysusers", "redis-cli", "openssl"]);
        let network = Network::start();
        let mut page = Page::read("setup.md");
        let install = format!("cd /run/checkout\n{}", page.next("1. Install"));
        for number in 1..=machines_count {
            network.on(number, &install);
        }
        let init = page.next("2. Generate the configuration");
        let printed = network.run(&format!("{} --max-memory 64mb --archive /mnt/archive {options}", init.trim_end()));

        let copy_and_start = page.next("3. Copy") + &page.next("4. Start");
        let cluster = Production {
            network,
            books: Runbooks::read(),
            printed,
            of_second_shard: Vec::new(),
            copy_and_start,
            has_reader: false,
        };
        cluster.copy_and_start(&[1, 2, 3]);
        cluster.await_ready(1);
        assert_eq!(cluster.ask(1, "acl setuser shop on '>secret' '~shop:*' +@all"), "OK");
        for key in KEYS {
            assert_eq!(cluster.ask(1, &format!("set '{key}' '{key}'")), "OK");
        }
        cluster
    }

    pub(super) fn copy_and_start(&self, numbers: &[usize]) {
        let hosts: Vec<String> = numbers.iter().copied().map(host).collect();
        self.run(&self.copy_and_start.replace("10.0.0.1 10.0.0.2 10.0.0.3", &hosts.join(" ")));
    }

    /// Puts the names of a machine's node into commands, as the runbooks tell operators to.
    fn translate(&self, number: usize, commands: &str) -> String {
        if !self.of_second_shard.contains(&number) {
            return commands.to_owned();
        }
        let commands =
            commands.replace("kv-node.toml", "shard-2.toml").replace("/var/lib/kv/", "/var/lib/kv-shards/shard-2/");
        let with_unit =
            |commands: String, verb| commands.replace(&format!("ctl {verb} kv-node"), &format!("ctl {verb} kv-node@2"));
        ["start", "stop", "kill"].into_iter().fold(commands, with_unit)
    }

    pub(super) fn on(&self, number: usize, commands: &str) -> String {
        self.network.on(number, &self.translate(number, commands))
    }

    /// Sends a request to the node of a machine, as the user `default`.
    pub(super) fn ask(&self, number: usize, request: &str) -> String {
        self.run(&format!("{REDIS_CLI} -c -h {} -p 7001 {request}", host(number))).trim().to_owned()
    }

    pub(super) fn await_ready(&self, number: usize) {
        self.await_text(&self.translate(number, &tool(&host(number), "health")), "can serve clients");
    }

    /// What must hold at the end of every runbook.
    pub(super) fn expect_well(&self, number: usize) {
        self.await_text(&self.translate(number, &on(number, &self.books.check)), "the cluster is ready for production");
        self.await_text(&self.translate(number, &tool(&host(number), "status --strict")), "leader");

        let client = format!("{TLS_CLIENT} -h {}", host(number));
        for key in KEYS {
            assert_eq!(self.run(&format!("REDISCLI_AUTH=secret {client} --user shop get '{key}'")).trim(), key);
            let anonymous = self.run(&format!("{client} get '{key}'"));
            assert!(anonymous.contains("NOAUTH"), "{anonymous}");
        }
        if self.has_reader {
            reader::expect_served(self, "1");
        }
    }

    /// Runs the last step that a recovery or a restore has printed, once the proxy and the doctor
    /// ask for it.
    pub(super) fn let_clients_return(&self, number: usize, printed: &str) {
        let (_, command) = printed.trim_end().rsplit_once("follow with: ").expect(printed);
        let old = command.split(' ').skip_while(|word| *word != "declare-successor").nth(1).expect(command);
        assert_eq!(command, self.books.declare_successor.replace(EXAMPLE_CLUSTER, old).trim());

        let advice = format!("kv-node declare-successor {old}");
        reader::await_readiness(self, &advice);
        self.expect_problem(number, &advice);
        self.on(number, command);
    }

    /// The same for a new cluster that is no copy of the old one, whose id only the doctor tells.
    pub(super) fn follow_advice_on_proxies(&self, number: usize) {
        let printed = self.await_text(&format!("({}) || true", on(number, &self.books.check)), "declare-successor ");
        let (_, rest) = printed.split_once("declare-successor ").expect("it was awaited");
        self.on(number, &self.books.declare_successor.replace(EXAMPLE_CLUSTER, &rest[..EXAMPLE_CLUSTER.len()]));
    }

    /// Waits until the production check fails with this finding.
    pub(super) fn expect_problem(&self, number: usize, finding: &str) {
        eventually(finding, || match self.try_on(number, &self.books.check) {
            Err(printed) if printed.lines().any(|line| line.starts_with("PROBLEM") && line.contains(finding)) => Ok(()),
            Ok(printed) | Err(printed) => Err(printed),
        });
    }

    /// Runs `init --add` for a machine, and the printed commands that copy its folder and start it.
    /// Returns the one that adds it.
    pub(super) fn start_new_node(&self, init_add: &str, number: usize) -> String {
        let printed = self.run(&init_add.replace("10.0.0.4", &host(number)));
        for title in ["With kv-node installed", "Start each node"] {
            self.run(&commands_under(&printed, title));
        }
        commands_under(&printed, "Add it to the cluster")
    }

    /// Starts the nodes of these machines one after the other, and adds them on that of `member`.
    pub(super) fn add_empty_nodes(&self, member: usize, numbers: &[usize]) {
        let [start, add] = &self.books.add_empty_node;
        self.await_ready(member);
        for number in numbers {
            self.on(*number, start);
            self.on(member, &add.replace("2=10.0.0.2", &format!("{number}={}", host(*number))));
        }
    }

    pub(super) fn set_aside(&self, numbers: &[usize]) {
        // At once, because each of the last nodes would otherwise wait for a quorum.
        let jobs: String = numbers
            .iter()
            .map(|number| format!("({}) &\n", on(*number, &self.translate(*number, &self.books.set_aside))))
            .collect();
        self.run(&format!("{jobs}for job in $(jobs -p); do wait $job; done"));
    }

    pub(super) fn lose_disks(&self, numbers: &[usize]) {
        for number in numbers {
            self.on(*number, "systemctl kill kv-node; rm -r /var/lib/kv/*");
        }
    }

    /// Waits until so many histories of the archive cover a time after this call, and returns that
    /// time in milliseconds.
    pub(super) fn archived_present(&self, number: usize, histories_count: usize) -> String {
        let now_ms = UNIX_EPOCH.elapsed().expect("after 1970").as_millis() as u64;
        eventually("the archive covers the present", || {
            let printed = self.try_run(&tool(&host(number), "backup inspect --json"))?;
            let shown: Value = serde_json::from_str(printed.trim()).map_err(|_| printed.clone())?;
            let spans = shown["histories"].as_array().into_iter().flatten().map(|history| &history["states"][0]);
            let span_ms = |span: &Value| span["from"]["clock_ms"].as_u64().zip(span["to"]["clock_ms"].as_u64());
            let live: Vec<(u64, u64)> = spans.filter_map(span_ms).filter(|(_, to_ms)| *to_ms > now_ms).collect();
            let end_ms = live.iter().map(|(_, to_ms)| *to_ms).min().filter(|_| live.len() == histories_count);
            let time_ms = end_ms.filter(|end_ms| live.iter().all(|(from_ms, _)| from_ms <= end_ms));
            time_ms.map(|time_ms| time_ms.to_string()).ok_or(printed)
        })
    }
}
