//! A search sees every confirmed write, on every node, after a failover and after a restore.

use super::{connect, last, start};
use crate::cluster::resp::Connection;
use crate::cluster::{Cluster, eventually};
use crate::data::archive::{archived, restore, state};

const COUNT: &str = "FT.SEARCH i @g:{x} LIMIT 0 0";
const BY_ALIAS: &str = "FT.SEARCH alias @h:{x} LIMIT 0 0";

#[test]
fn a_search_sees_every_confirmed_write_through_a_failover_and_a_restore() {
    let place = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    let archive = place.path().to_str().expect("a plain path");
    let mut cluster = start(&["--archive", archive, "--archive-interval", "100ms"]);
    archived(&cluster, &[1, 2, 3], &1.into());
    let leader = cluster.leader();
    let alive = [leader % 3 + 1, (leader + 1) % 3 + 1];
    let [writer, reader] = &mut alive.map(|id| connect(&cluster, id));
    assert_eq!(last(writer, "FT.CREATE i ON JSON PREFIX 1 k SCHEMA $.g AS g TAG"), "+OK");
    assert_eq!(last(writer, "FT.ALIASADD alias i; FT.ALTER alias SCHEMA ADD $.g AS h TAG"), "+OK");
    let mut cursor = None;
    for count in 1..=40 {
        assert_eq!(last(writer, &format!(r#"JSON.SET k{count} $ {{"g":"x"}}"#)), "+OK");
        if count == 20 {
            cursor = reader.ask("FT.AGGREGATE alias * LOAD 1 __key WITHCURSOR COUNT 19").items()[1].integer();
            cluster.kill(leader);
        }
        assert_eq!(last(reader, COUNT), format!("*[:{count}]"));
    }
    let rest = last(reader, &format!("FT.CURSOR READ i {}", cursor.expect("an id")));
    assert_eq!(rest, r#"*[*[:20, *[$"__key", $"k9"]], :0]"#);
    assert_eq!(
        last(writer, "DEL k1; MULTI; JSON.SET k2 $.g \"y\"; FT.SEARCH i @g:{x} LIMIT 0 0; EXEC"),
        "*[+OK, *[:38]]"
    );

    archived(&cluster, &alive, &state(&cluster, alive[0])["index"]);
    let mut restored = Cluster::prepare_one();
    restore(archive, &restored.dir(1), &[], &[]);
    restored.run(1);
    cluster.run(leader);
    for (cluster, id) in [(&restored, 1), (&cluster, leader)] {
        let answer = || Some(last(&mut connect(cluster, id), BY_ALIAS)).filter(|reply| !reply.starts_with('-'));
        assert_eq!(eventually("an answer", || answer().ok_or("an error")), "*[:38]");
    }
    for id in 1..=3 {
        let info = || Some(last(&mut connect(&cluster, id), "FT.INFO i"));
        eventually("the tables", || info().filter(|info| info.ends_with("docs_outside_tables, :0]")).ok_or("none"));
    }
    cluster.expect_match();
}

#[test]
fn expired_keys_and_fields_never_match_and_a_cursor_belongs_to_its_user_and_node() {
    let cluster = start(&[]);
    let leader = cluster.leader();
    let [first, second, elsewhere] = &mut [1, 1, 2].map(|offset| connect(&cluster, (leader + offset - 1) % 3 + 1));
    last(first, "FT.CREATE i PREFIX 1 k SCHEMA g TAG; HSET k1 g x; HSET k2 g x n 1; HSET k3 g x");
    last(first, "PEXPIRE k1 50; HPEXPIRE k2 50 FIELDS 1 g");
    eventually("the expiry", || Some(last(first, "HEXISTS k2 g")).filter(|reply| reply == ":0").ok_or("none"));
    assert_eq!(last(elsewhere, COUNT), "*[:1]");

    last(first, "HSET k4 g x; ACL SETUSER u on nopass ~k* +@search; AUTH u x");
    let open = |client: &mut Connection| {
        let reply = client.ask("FT.AGGREGATE i * LOAD 1 __key WITHCURSOR COUNT 1");
        reply.items()[1].integer().expect("an id")
    };
    let read = format!("FT.CURSOR READ i {}", open(first));
    assert_eq!(last(second, &read), "-Cursor not found");
    assert_eq!(last(elsewhere, &format!("AUTH u x; {read}")), "-Cursor not found");
    assert!(last(first, &read).starts_with(r#"*[*[:3, *[$"__key", $"k3"]], :"#));
    assert_eq!(last(first, &read), r#"*[*[:3, *[$"__key", $"k4"]], :0]"#);
    assert_eq!(last(first, &read), "-Cursor not found");

    let id = open(first);
    assert_eq!(last(first, &format!("FT.CURSOR DEL i {id}")), "+OK");
    assert_eq!(last(first, &format!("FT.CURSOR READ i {id}")), "-Cursor not found");
    let id = open(first);
    assert_eq!(last(second, "ACL SETUSER u resetkeys"), "+OK");
    assert!(last(first, &format!("FT.CURSOR READ i {id}")).starts_with("-NOPERM"));
}
