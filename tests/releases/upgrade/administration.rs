//! What an operator does through a node of today's release, beside a leader of an earlier one.

use crate::cluster::{Cluster, Release, Setup, eventually};

#[test]
fn beside_afaa303f_scripts_run_and_client_kill_names_the_old_node() {
    let mut cluster = Cluster::prepare(Setup::default());
    for id in 1..=3 {
        cluster.run_program(id, &Release::OfAfaa303f.kv_node(), &[]);
    }
    let old = cluster.leader();
    let new = old % 3 + 1;
    cluster.await_writes(new);
    cluster.stop(new);
    cluster.run_with(new, &["--list-all-clients"]);
    cluster.await_writes(new);

    // The old leader does not understand a script that comes with its client's address.
    let mut admin = cluster.client(new);
    for count in 1..=2 {
        assert_eq!(redis::cmd("EVAL").arg(("return redis.call('incr', 'runs')", 0)).query(&mut admin), Ok(count));
    }

    // Nor does it take plain commands along with a script.
    let mut mixed = redis::pipe();
    mixed.incr("runs", 1).cmd("EVAL").arg(("return redis.call('incr', 'runs')", 0)).get("runs").incr("runs", 1);
    assert_eq!(mixed.query(&mut admin), Ok((3, 4, 4, 5)));

    let mut other = cluster.client(old);
    let id: u64 = redis::cmd("CLIENT").arg("ID").query(&mut other).expect("an id");
    eventually("the advice", || match redis::cmd("CLIENT").arg(("KILL", "ID", id)).exec(&mut admin) {
        Err(error) if error.to_string().contains("earlier release: send CLIENT KILL to that node") => Ok(()),
        reply => Err(format!("{reply:?}")),
    });
    redis::cmd("PING").exec(&mut other).expect("it is still connected");
}
