//! What a shard brings when it joins a live cluster, and which restored shards need an operator.

use super::Sharded;
use super::advice::advised;
use super::backups::run;
use super::moves::SLOT;
use crate::cluster::eventually;

impl Sharded {
    /// Starts a machine as the second shard of the cluster whose first shard is on machine `first`.
    fn run_as_second(&mut self, machine: usize, first: usize) {
        self.run_in_pair(machine, [first, machine]);
    }

    fn run_in_pair(&mut self, machine: usize, pair: [usize; 2]) {
        let [first, second] = pair.map(|machine| self.peer_address(machine, 0));
        let number = 1 + usize::from(machine == pair[1]);
        self.run_with(machine, 0, &[format!("--shard={number}"), format!("--shard-peers=1={first},2={second}")]);
    }

    /// Two shards, and so many spare machines. The key `a` is on the second shard.
    fn start_with_spares(count: usize) -> Sharded {
        let mut cluster = Sharded::prepare(&vec![1; 2 + count]);
        cluster.run_in_pair(0, [0, 1]);
        cluster.run_in_pair(1, [0, 1]);
        cluster.expect_soon(1, 0, "SET a saved", "+OK");
        cluster.expect_order();
        cluster
    }

    /// Restores a backup of one machine on another.
    fn copy_machine(&self, from: usize, to: usize) {
        let file = self.path("backup");
        let shard = &self.status(from, 0)["shard"];
        self.try_command_at(from, &format!("backup --shard {shard} --force --to {file}")).expect("a backup");
        run(&format!("restore {file} --shard {shard} --dir {}", self.data_of(to).display())).expect("it is restored");
    }

    /// All that the shards have in common.
    fn common_state(&self, shard: usize) -> [String; 4] {
        ["ACL LIST", "CONFIG GET maxmemory maxmemory-policy timeout", "FUNCTION LIST", "FT._LIST"]
            .map(|request| self.ask(shard, 0, request))
    }
}

#[test]
fn an_added_shard_drops_its_users_functions_settings_and_indexes() {
    let mut cluster = Sharded::prepare(&[1, 1]);
    cluster.run_with(0, 0, &cluster.shard_options(0, 1));
    cluster.run_with(1, 0, &["--max-memory=1mb".to_owned(), "--maxmemory-policy=allkeys-lru".to_owned()]);
    cluster.expect_soon(0, 0, "SET b kept", "+OK");
    for request in ["ACL SETUSER ada on nopass", "CONFIG SET timeout 900"] {
        assert_eq!(cluster.ask(0, 0, request), "+OK");
    }
    for request in ["ACL SETUSER trial on nopass +@all ~*", "ACL SETUSER ada off", "FT.CREATE i SCHEMA n NUMERIC"] {
        cluster.expect_soon(1, 0, request, "+OK");
    }
    let library = "#!lua name=trial\nredis.register_function('one', function() return 1 end)";
    let load = ["FUNCTION", "LOAD", library].map(|word| word.as_bytes().to_vec()).to_vec();
    assert!(!cluster.connect(1, 0).ask_all(&[load])[0].is_error());
    cluster.expect_soon(1, 0, "CONFIG GET maxmemory-policy", "allkeys-lru");
    let before = cluster.common_state(0);

    cluster.stop(1, 0);
    cluster.run(1, 0);
    cluster.add(1);
    // This change exchanges all items between the shards.
    cluster.expect_soon(1, 0, "CONFIG SET timeout 900", "+OK");
    assert_eq!([cluster.common_state(0), cluster.common_state(1)], [before.clone(), before]);
    let log = cluster.expect_in_log(1, 0, "drops its own users");
    assert!(["user:trial", "user:ada", "maxmemory"].iter().all(|name| log.contains(name)), "{log}");

    // A dropped name can be used again.
    assert_eq!(cluster.ask(0, 0, "ACL SETUSER trial on >secret"), "+OK");
    assert_eq!(cluster.ask(1, 0, "AUTH trial secret"), "+OK");
}

#[test]
fn a_restored_shard_waits_for_its_idle_predecessor_which_then_serves_no_more() {
    let mut cluster = Sharded::start_with_spares(1);
    cluster.copy_machine(1, 2);
    assert_eq!(cluster.ask(1, 0, "SET a later"), "+OK");
    cluster.run_as_second(2, 0);
    cluster.expect_in_log(2, 0, "still answers: stop its machines first");
    assert!(cluster.ask(2, 0, "GET a").starts_with("-CLUSTERDOWN"));

    cluster.kill(1, 0);
    cluster.expect_soon(2, 0, "GET a", "saved");
    cluster.run_as_second(1, 0);
    eventually("its retirement", || {
        assert_ne!(cluster.ask(1, 0, "GET a"), "later");
        Some(cluster.status(1, 0)).filter(|status| status["stage"] == "replaced").ok_or("it does not know")
    });
    assert_eq!(cluster.ask(1, 0, "DBSIZE"), ":1");
    cluster.expect_fault(1, "shard 2 was replaced");
    cluster.expect_soon(0, 0, "GET a", &cluster.address(2, 0));

    // The members know of it too.
    cluster.expect_fault(2, "keeps keys that the cluster may lack");
    cluster.expect_soon(0, 0, "KV.STATUS", "slots_contested");
    let report = cluster.try_command("verify").expect_err("there is a conflict");
    let file = cluster.path("rescued");
    let save = advised("backup", &report).replace("NUMBER", "2");
    cluster.try_command_at(1, &format!("{save} --to {file}")).expect("a backup");
    run(&format!("restore {file} --shard 2 --into {} --prefix= --replace", cluster.address(0, 0))).expect("its keys");
    assert_eq!(cluster.ask(2, 0, "GET a"), "later");
}

#[test]
fn a_forgotten_drill_takes_no_seat_after_a_power_cut_until_an_operator_admits_it() {
    let mut cluster = Sharded::start_with_spares(1);
    cluster.copy_machine(1, 2);
    cluster.run_as_second(2, 0);
    cluster.expect_in_log(2, 0, "still answers");
    let admit = advised("shard admit", &cluster.command("shard status --check"));
    assert!(cluster.try_command(&admit).is_err_and(|refusal| refusal.contains("still answers")));
    assert_eq!(cluster.ask(1, 0, "SET a later"), "+OK");

    for machine in [2, 0, 1] {
        cluster.kill(machine, 0);
    }
    cluster.run_in_pair(0, [0, 1]);
    cluster.run_as_second(2, 0);
    let log = cluster.expect_in_log(2, 0, "may have confirmed writes since");
    cluster.run_as_second(1, 0);
    cluster.expect_soon(1, 0, "GET a", "later");
    cluster.expect_order();

    cluster.kill(1, 0);
    for _ in 0..2 {
        assert!(cluster.command(&advised("shard admit", &log)).contains("has 8192 slots"));
    }
    cluster.expect_soon(2, 0, "GET a", "saved");
}

#[test]
fn a_backup_of_staging_is_a_stranger_to_production() {
    let mut cluster = Sharded::start_with_spares(3);
    for (original, copy) in [(0, 2), (1, 3)] {
        cluster.copy_machine(original, copy);
        cluster.run_in_pair(copy, [2, 3]);
    }
    cluster.expect_soon(3, 0, "SET a staged", "+OK");
    cluster.expect_soon(3, 0, "CONFIG SET maxmemory 1gb", "+OK");
    cluster.copy_machine(3, 4);
    let before = cluster.common_state(0);

    cluster.kill(1, 0);
    cluster.run_as_second(4, 0);
    let log = cluster.expect_in_log(4, 0, "neither of this cluster nor of an ancestor");
    assert!(cluster.ask(4, 0, "GET a").starts_with("-CLUSTERDOWN"));
    let live = format!("shard admit 2={}", cluster.peer_address(3, 0));
    assert!(cluster.try_command(&live).is_err_and(|refusal| refusal.contains("is not a restored shard")));

    cluster.command(&advised("shard admit", &log));
    cluster.expect_soon(4, 0, "GET a", "staged");
    assert_eq!(cluster.common_state(4), before);
}

#[test]
fn a_backup_from_before_sharding_restores_the_first_shard() {
    let mut cluster = Sharded::start_unsharded(&[1, 1]);
    assert_eq!(cluster.ask(0, 0, "MSET b old c kept"), "+OK");
    let [file, dir] = ["backup", "0-0"].map(|name| cluster.path(name));
    cluster.command(&format!("backup --to {file}"));
    cluster.command("shard enable");
    cluster.run(0, 0);
    cluster.run(1, 0);
    cluster.expect_soon(0, 0, "GET b", "old");
    cluster.add(1);
    cluster.command(&format!("shard move {SLOT} --to 2 --yes"));
    assert_eq!(cluster.ask(1, 0, "SET b new"), "+OK");

    // Without --shard 1, it becomes a second cluster, which the check finds.
    cluster.take_data(0);
    run(&format!("restore {file} --dir {dir}")).expect("it is restored");
    cluster.run(0, 0);
    cluster.expect_in_log(0, 0, "restore its backup again with --shard 1");
    cluster.run_with(0, 0, &[]);
    eventually("a second cluster", || cluster.try_command("shard enable"));
    cluster.run(0, 0);
    cluster.expect_fault(0, "is in --shard-peers, but belongs to another cluster");

    cluster.take_data(0);
    assert!(
        run(&format!("restore {file} --shard 2 --dir {dir}")).is_err_and(|text| text.contains("only become shard 1"))
    );
    let restored = run(&format!("restore {file} --shard 1 --dir {dir}")).expect("it is restored");
    cluster.run_advised(0, &advised("serve", &restored));
    cluster.expect_soon(0, 0, "GET c", "kept");
    cluster.expect_soon(0, 0, "GET b", "-MOVED");
    assert_eq!(cluster.ask(1, 0, "GET b"), "new");
    cluster.expect_order();
}

#[test]
fn shards_that_have_given_each_other_up_stop_serving_when_they_meet() {
    let mut cluster = Sharded::start_with_spares(0);
    cluster.kill(1, 0);
    cluster.command("shard remove 2 --give-up-keys");
    cluster.kill(0, 0);
    cluster.run(1, 0);
    cluster.expect_soon(1, 0, "GET a", "saved");
    cluster.try_command_at(1, "shard remove 1 --give-up-keys").expect("it is removed");

    cluster.run(0, 0);
    for shard in 0..2 {
        cluster.expect_fault(shard, "have claimed the slots 0-16383");
        assert!(cluster.ask(shard, 0, "SET a twice").starts_with("-CLUSTERDOWN"));
    }

    cluster.kill(0, 0);
    let refusal = cluster.try_command_at(1, "shard disable").expect_err("it serves nothing");
    let report = cluster.try_command_at(1, &advised("shard status", &refusal)).expect("a report");
    cluster.try_command_at(1, &advised("shard assign", &report)).expect("they are assigned");
    assert_eq!(cluster.ask(1, 0, "GET a"), "saved");
}

#[test]
fn a_number_in_use_cannot_be_added_and_an_unknown_one_cannot_be_removed() {
    let mut cluster = Sharded::start_with_spares(1);
    let roster = cluster.status(0, 0)["ownership"]["roster"].clone();
    let add = format!("shard add 2={}", cluster.peer_address(2, 0));
    cluster.expect_refusal(&add, &["the number belongs to shard 2"]);
    cluster.run_as_second(2, 0);
    cluster.expect_soon(2, 0, "KV.SHARD STATUS", r#""stage":"lost""#);
    cluster.expect_refusal(&add, &["the number belongs to shard 2"]);
    cluster.expect_refusal(&add.replace("2=", "1="), &["the number belongs to shard 1"]);

    for removal in ["shard remove 7", "shard remove 7 --give-up-keys", "shard remove 7 --dry-run"] {
        cluster.expect_refusal(removal, &["has never had a shard 7"]);
    }
    cluster.command("shard remove 7 --if-exists");
    assert_eq!(cluster.status(0, 0)["ownership"]["roster"], roster);

    // Deployments add all shards after each change.
    cluster.add(0);
    cluster.add(1);

    cluster.kill(1, 0);
    cluster.expect_refusal(&add, &["the number belongs to shard 2"]);
}
