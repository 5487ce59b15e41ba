//! The procedure for nodes that have halted, after a transaction that needs more memory than they
//! have.

use redis::Commands;

use super::machine::{Site, Terminal};
use super::network::Permit;
use super::pages::Page;
use crate::cluster::resp::{Connection, words};
use crate::cluster::{Cluster, Setup, eventually, require, run_kv_node};
use crate::data::archive::{archived, expect_equal, restore, state, sub_dir};

/// The message of the condition `halted` on a node.
fn halt_of(cluster: &Cluster, id: usize) -> Option<String> {
    let status = cluster.ask(id)?;
    let halted = status["conditions"].as_array()?.iter().find(|condition| condition["name"] == "halted")?;
    halted["message"].as_str().map(str::to_owned)
}

#[test]
fn the_procedure_for_halted_nodes_works() {
    require(&["bash"]);
    // Each node fills its memory several times.
    let _permit = Permit::acquire();
    // With a limit, which is the default in a container, the transaction would be refused.
    let arguments = ["--archive-interval=100ms", "--max-memory=0"].map(str::to_owned).into();
    let mut cluster = Cluster::prepare(Setup { arguments, memory_cap_bytes: Some(600 << 20), ..Setup::default() });
    let archive = sub_dir(&cluster, "archive").display().to_string();
    (1..=3).for_each(|id| cluster.run_with(id, &["--archive", &archive]));
    cluster.leader();
    let members: Vec<_> = (0..200).map(|score| (score, format!("{score:060000}"))).collect();
    for some in members.chunks(10) {
        cluster.client(1).zadd_multiple::<_, _, _, ()>("ranking", some).expect("confirmed");
    }
    cluster.settle_on_disks();

    // Each result shares the members, but needs inner nodes with copies of some of them.
    let copies = (0..3000).map(|number| words(&format!("ZRANGESTORE copy{number} today 20 -1")));
    let fatal: Vec<_> =
        ["MULTI", "COPY ranking today"].map(words).into_iter().chain(copies).chain([words("EXEC")]).collect();
    let mut client = Connection::open(&cluster.address(1)).expect("it listens");
    client.send(&fatal);
    let message = eventually("all nodes halt", || {
        for id in 1..=3 {
            if cluster.has_ended(id) {
                cluster.run_with(id, &["--archive", &archive]);
            }
        }
        (1..=3)
            .map(|id| halt_of(&cluster, id))
            .collect::<Option<Vec<_>>>()
            .map(|mut all| all.remove(0))
            .ok_or("not yet")
    });
    assert!(message.contains("(transaction: COPY, 3000 x ZRANGESTORE)"), "{message}");
    let status = run_kv_node(&["status", "--addr", &cluster.address(2)]);
    assert!(String::from_utf8_lossy(&status.stdout).contains("3000 x ZRANGESTORE"), "{status:?}");

    let (home, mut page) = (super::home(), Page::read("troubleshooting.md"));
    let site = Site::new(home.path(), "first");
    let index = message.rsplit(' ').next().expect("it ends with the command");
    let commands = page.next("Halted nodes").replace("1234", index).replace("10.0.0.1:7001", &cluster.address(2));
    page.expect_end();
    let printed = Terminal::open(&site, 1).run_exactly(&commands);
    assert!(printed.contains(&format!("{index} transaction: COPY, 3000 x ZRANGESTORE on \"today\"")), "{printed}");

    for id in 1..=3 {
        eventually("the node serves", || cluster.client(id).set::<_, _, ()>("after", id));
    }
    assert_eq!(redis::cmd("DBSIZE").query(&mut cluster.client(3)), Ok(2));
    cluster.settle();
    cluster.expect_match();
    let after = state(&cluster, 1);
    archived(&cluster, &[1, 2, 3], &after["index"]);
    expect_equal(&restore(&archive, &sub_dir(&cluster, "restored"), &[], &[]), &after);
}
