//! The runbooks, word for word, on the cluster of `kv-node init`.

use super::books::Backups;
use super::network::{commands_under, on, tool};
use super::production::{EXAMPLE_TIME, KEYS, Production};
use super::reader;

/// The same commands without the change to the node's user, which an operator may forget.
fn as_root(commands: &str) -> String {
    commands.replace("sudo -u kv ", "sudo ")
}

fn renew(cluster: &Production) {
    let printed = cluster.run(&cluster.books.renew);
    cluster.run(&commands_under(&printed, "Install them"));

    let serial = "openssl x509 -noout -serial";
    for host in ["10.0.0.1", "10.0.0.2", "10.0.0.3"] {
        let renewed = cluster.run(&format!("{serial} <kv-setup/kv-node-{host}/server.pem"));
        cluster.await_text(&format!("openssl s_client -connect {host}:7001 2>/dev/null | {serial}"), &renewed);
    }
}

#[test]
fn certificates_are_renewed_also_after_the_setup_is_lost() {
    let cluster = Production::start(3);
    cluster.run("mv kv-setup/authority offline");
    let refusal = cluster.try_run(&cluster.books.renew).expect_err("the CA is offline");
    assert!(refusal.contains("nothing was written") && refusal.contains("put it back"), "{refusal}");

    // The operator makes a certificate by hand, and with it a CA that no client trusts.
    let printed = cluster.run("kv-node cert 10.0.0.2 --dir kv-setup/authority --name server");
    assert!(printed.contains("a new CA was generated"), "{printed}");
    let refusal = cluster.try_run(&cluster.books.renew).expect_err("the CA is another one");
    assert!(refusal.contains("another CA than the one that clients trust"), "{refusal}");
    cluster.on(2, "cd /run/home/workstation/kv-setup/authority; cat server.pem authority.pem >/etc/kv/server.pem");
    cluster.on(2, "cat /run/home/workstation/kv-setup/authority/server.key >/etc/kv/server.key");
    cluster.expect_problem(2, "--client-cert is not valid for 10.0.0.2");

    cluster.run("rm -r kv-setup/authority; mv offline kv-setup/authority");
    renew(&cluster);
    cluster.expect_well(2);

    cluster.run("rm -r kv-setup");
    cluster.run(&cluster.books.rebuild_setup);
    cluster
        .on(reader::MACHINE, "cp /run/home/workstation/kv-setup/clients/authority.pem /etc/kv-node/kv-authority.pem");
    cluster.expect_well(1);
    renew(&cluster);
    cluster.expect_well(1);
}

#[test]
fn a_cluster_is_restored_after_a_disk_and_a_machine_were_replaced() {
    let cluster = Production::start(4);
    let [stop, start] = &cluster.books.replace_disk;
    cluster.on(3, stop);
    cluster.on(3, "rm -r /var/lib/kv; mkdir -p /var/lib/kv/lost+found");
    cluster.on(3, start);
    cluster.expect_well(3);

    let [init_replace, replace] = &cluster.books.replace_machine;
    cluster.lose_disks(&[2]);
    cluster.start_new_node(init_replace, 4);
    cluster.on(1, replace);
    cluster.expect_well(4);

    let time_ms = cluster.archived_present(1, 1);
    assert_eq!(cluster.ask(1, "set later value"), "OK");
    cluster.set_aside(&[1, 3, 4]);
    // The files of root must reach the node also if the command has to create the directory.
    cluster.on(1, "rmdir /var/lib/kv");
    let printed = cluster.on(1, &as_root(&cluster.books.restore).replace(EXAMPLE_TIME, &time_ms));
    assert!(!printed.contains("warning"), "{printed}");
    cluster.await_ready(1);
    cluster.expect_problem(1, "fewer than three voters");

    cluster.on(3, &cluster.books.add_empty_node[0]);
    let waiting = "node 3 runs, and waits to be added: kv-node member add 3=10.0.0.3:7101";
    cluster.await_text(&tool("10.0.0.1", "status"), waiting);
    cluster.add_empty_nodes(1, &[3, 4]);
    cluster.let_clients_return(1, &printed);
    cluster.expect_well(1);
    assert_eq!(cluster.ask(4, "exists later"), "0");
    // The file of node 1 lists the retired machine, and the restored cluster has never removed it.
    for check in [&cluster.books.check[..], "sudo -u kv kv-node status --config /etc/kv/kv-node.toml"] {
        let printed = cluster.await_text(&on(1, check), "");
        assert!(!printed.contains("10.0.0.2"), "{printed}");
    }

    let [change_folder, install] = &cluster.books.rename;
    cluster.run(change_folder);
    cluster.on(3, install);
    cluster.await_text(&tool("10.0.0.1", "member list"), "db3:7001");
    cluster.expect_well(1);
    cluster.await_text(&on(3, &cluster.books.check), "--client-cert is valid for db3");
}

#[test]
fn a_cluster_survives_the_loss_of_two_disks_and_then_of_all() {
    let cluster = Production::start(3);
    // The survivor must have the writes.
    cluster.expect_well(1);
    cluster.lose_disks(&[2, 3]);
    let printed = cluster.on(1, &as_root(&cluster.books.recover));
    cluster.add_empty_nodes(1, &[2, 3]);
    cluster.let_clients_return(1, &printed);
    cluster.expect_well(1);

    assert_eq!(cluster.ask(1, "set lock held"), "OK");
    cluster.archived_present(1, 1);
    cluster.lose_disks(&[1, 2, 3]);
    start_all_and_expect_a_hold(&cluster);

    cluster.set_aside(&[1, 2, 3]);
    let to_latest = cluster.books.restore.replace(&format!(" --to-time \"{EXAMPLE_TIME}\""), "");
    let choices = cluster.try_on(1, &to_latest).expect_err("the recovery has begun a second history");
    let commands: Vec<&str> = choices.lines().filter(|line| line.contains(" restore ")).collect();
    assert_eq!(commands.len(), 2, "the held cluster has no history: {choices}");
    let printed = cluster.on(1, &format!("sudo -u kv {}\nsystemctl start kv-node", commands[1]));
    cluster.add_empty_nodes(1, &[2, 3]);
    cluster.let_clients_return(1, &printed);
    cluster.expect_well(1);
    assert_eq!(cluster.ask(2, "get lock"), "held");

    cluster.lose_disks(&[1, 2, 3]);
    start_all_and_expect_a_hold(&cluster);
    cluster.on(2, &cluster.books.start_empty);
    cluster.follow_advice_on_proxies(1);
    cluster.await_text(&on(1, &cluster.books.check), "the cluster is ready for production");
    assert_eq!(cluster.ask(3, "dbsize"), "0");
    reader::expect_served(&cluster, "0");
}

fn start_all_and_expect_a_hold(cluster: &Production) {
    for number in 1..=3 {
        cluster.on(number, "systemctl start kv-node");
    }
    cluster.expect_problem(1, "the cluster began empty, but its archive has the earlier history");
    let refusal = cluster.ask(2, "set lock again nx");
    assert!(refusal.starts_with("LOADING"), "{refusal}");
}

#[test]
fn mistakes_are_undone_from_a_backup_and_from_the_archive() {
    let cluster = Production::start(3);
    let backups = Backups::read();
    assert_eq!(cluster.ask(1, "rpush jobs 1 2"), "2");
    assert_eq!(cluster.ask(1, "hset book:1 title raft"), "1");
    assert_eq!(cluster.ask(1, "ft.create books prefix 1 book: schema title text"), "OK");
    cluster.on(1, &backups.back_up);

    assert_eq!(cluster.ask(1, &format!("del '{}' jobs", KEYS[0])), "2");
    cluster.on(1, &backups.restore_keys);
    assert_eq!(cluster.ask(1, &format!("exists '{}' jobs", KEYS[0])), "1", "only the keys with the prefix are back");

    cluster.archived_present(1, 1);
    cluster.set_aside(&[1, 2, 3]);
    let printed = cluster.on(1, &backups.restore);
    cluster.add_empty_nodes(1, &[2, 3]);
    cluster.let_clients_return(1, &printed);
    cluster.expect_well(1);

    // The archive has two histories by now.
    cluster.archived_present(1, 1);
    assert_eq!(["flushall", "rpush jobs 3"].map(|request| cluster.ask(1, request)), ["OK", "1"]);
    let [find, restore, restore_queue, merge] = &cluster.books.undo_flush;
    let flush = cluster.await_text(&on(2, find), "flush");
    let undo = flush.lines().find_map(|line| line.trim().strip_prefix("undo: ")).expect(&flush);
    let restore = restore.replace("kv-node restore ...", undo);
    let printed = cluster.on(2, &(restore + restore_queue));
    assert!(printed.contains("would keep key jobs"), "{printed}");
    cluster.run(merge);

    assert_eq!(cluster.ask(1, "lrange jobs 0 -1"), "1\n2\n3");
    assert_eq!(cluster.ask(1, "ft.search books raft nocontent"), "1\nbook:1");
    cluster.expect_well(1);
    cluster.on(3, &backups.verify_archive);
}
