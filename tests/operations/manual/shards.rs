//! The runbooks of `docs/sharding.md` in the order of a cluster's life, on that of `kv-node init`.

use super::books::Backups;
use super::network::{REDIS_CLI, commands_under, tool};
use super::pages::Page;
use super::production::{EXAMPLE_TIME, KEYS, Production};

fn restart_one_by_one(cluster: &Production, commands: &str) {
    for number in 1..=3 {
        cluster.on(number, commands);
        cluster.await_ready(number);
    }
}

#[test]
fn the_runbooks_of_shards_work() {
    let mut page = Page::read("sharding.md");
    // The tests of `kv-node cluster` and those in `proxied_shards` have these.
    page.next("Start");
    page.next("Set up");
    let [enable, restart_sharded, look] = page.several("Grow into shards");
    let [disable, restart_unsharded] = page.several("And back");
    let [configure_second, add, plan] = page.several("Resharding");
    let give_up = page.next("Lose a shard for good");
    let restore_one = page.next("Restore one shard");
    let restore_all = page.next("Restore all shards");
    page.expect_end();
    let backups = Backups::read();

    let mut cluster = Production::start(6);
    cluster.on(1, &enable);
    restart_one_by_one(&cluster, &restart_sharded);
    cluster.run(&cluster.books.copy_back);
    assert_eq!(cluster.run("cat kv-setup/*/kv-node.toml | grep -c '^shard = 1'"), "3\n");
    assert!(cluster.on(1, &look).contains("shard 1 is undivided"));

    let printed = cluster.run(&configure_second);
    cluster.run(&(commands_under(&printed, "1. With kv-node installed") + &commands_under(&printed, "2. Start")));
    cluster.of_second_shard = vec![4, 5, 6];
    assert!(cluster.on(1, &add).contains("shard 2 has archived the moved keys"));
    cluster.expect_well(4);
    assert!(cluster.on(1, &plan).contains("plan: 8192 slots to move"));

    cluster.on(1, &backups.back_up_shards);
    let time_ms = cluster.archived_present(1, 2);
    let printed = cluster.on(1, &backups.restore_shards.replace(EXAMPLE_TIME, &time_ms));
    assert_eq!(printed.matches("with 8192 of 16384 slots").count(), 2, "{printed}");

    assert_eq!(cluster.ask(1, &format!("set '{}' changed", KEYS[0])), "OK");
    cluster.set_aside(&[1, 2, 3, 4, 5, 6]);
    let [printed, _] = [1, 4].map(|number| cluster.on(number, &restore_all.replace(EXAMPLE_TIME, &time_ms)));
    cluster.add_empty_nodes(1, &[2, 3]);
    cluster.add_empty_nodes(4, &[5, 6]);
    cluster.let_clients_return(1, &printed);
    cluster.expect_well(1);

    cluster.lose_disks(&[4, 5, 6]);
    cluster.expect_problem(1, "shard 2 is unavailable");
    assert!(cluster.on(4, &restore_one).contains("Start this node with: sudo systemctl start kv-node@2"));
    cluster.add_empty_nodes(4, &[5, 6]);
    cluster.expect_well(1);

    cluster.lose_disks(&[4, 5, 6]);
    cluster.on(1, &give_up);
    cluster.await_text(&format!("{REDIS_CLI} -h 10.0.0.1 -p 7001 set '{0}' '{0}' nx", KEYS[0]), "OK");
    cluster.on(1, &disable);
    restart_one_by_one(&cluster, &restart_unsharded);
    cluster.expect_well(1);
    assert!(!cluster.run(&tool("10.0.0.1", "status")).contains("nodes of shard"));
}
