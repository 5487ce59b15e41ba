//! `--lease-reads`: a leader that was stopped does not know of its successor when it goes on, but
//! its lease has ended meanwhile.

mod timed {
    use redis::cmd;

    use crate::cluster::{Cluster, Setup};

    #[test]
    fn a_leader_that_stood_still_gives_no_old_value() {
        let arguments = vec!["--lease-reads".into()];
        let cluster = Cluster::start_with(Setup { arguments, ..Setup::timed() });
        for number in 1..=5_u32 {
            let old = cluster.leader();
            let mut reader = cluster.client(old);
            cmd("SET").arg("key").arg(format!("before {number}")).exec(&mut reader).expect("confirmed");
            cluster.pause(old);
            let others: Vec<usize> = (1..=3).filter(|id| *id != old).collect();
            let new = cluster.leader_among(&others);
            cmd("SET").arg("key").arg(number).exec(&mut cluster.client(new)).expect("confirmed");
            cluster.resume(old);
            let value: u32 = cmd("GET").arg("key").query(&mut reader).expect("answered");
            assert_eq!(value, number);
        }
    }
}
