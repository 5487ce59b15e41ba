//! The `FT.*` commands together with the other features of the server.

use super::json::replies_of;
use crate::replication::backend::testing::TestBackend;

const CREATE: &str = "FT.CREATE i PREFIX 1 k: SCHEMA n NUMERIC";
const ALL: &str = "FT.SEARCH i * NOCONTENT";

/// The replies to these requests, on an index with two documents.
fn replies(requests: &[&str]) -> String {
    let setup = ["HSET k:1 n 1", CREATE, "HSET k:2 n 2", "HSET other n 3", "PING"];
    let all = replies_of(TestBackend::new(), &[&setup, requests].concat());
    all.strip_prefix(":1 +OK :1 :1 +PONG ").unwrap_or_else(|| panic!("{all}")).to_owned()
}

#[test]
fn an_index_is_created_listed_and_dropped() {
    assert_eq!(replies(&[CREATE, "FT._LIST", ALL]), "-Index already exists *1 i *3 :2 k:1 k:2");
    let dropped = replies(&["FT.DROPINDEX i", "DBSIZE", "FT._LIST", "FT.DROPINDEX i", "FT.INFO i", ALL]);
    assert_eq!(dropped, "+OK :3 *0 -Unknown index name -Unknown index name: index not found -ERR i: no such index");
    assert!(replies(&["FT.INFO i cluster ALLSHARDS"]).contains("+num_docs :2"));
    assert_eq!(replies(&["FT.INFO i other"]), "-ERR syntax error");
    assert_eq!(replies(&["HSET k:3 n unfit", "FT.DROPINDEX i dd", "KEYS *"]), ":1 +OK *2 k:3 other");
    assert_eq!(replies(&["FT.CREATE j SCHEMA n SHAPE", "FT._LIST"]).rsplit_once("supported ").unwrap().1, "*1 i");
}

#[test]
fn an_alias_stands_for_its_index_until_it_is_moved_or_deleted() {
    const COUNT: &str = "FT.SEARCH a * LIMIT 0 0";
    let with_alias = |requests: &[&str]| {
        replies(&[&["FT.CREATE j SCHEMA n TAG", "FT.ALIASADD a i"], requests].concat()).split_off("+OK +OK ".len())
    };
    for (requests, expected) in [
        (&[COUNT, "FT.ALIASUPDATE a j", COUNT, "FT.TAGVALS a n"][..], "*1 :2 +OK *1 :3 *3 1 2 3"),
        (&["FT.ALIASUPDATE b i", "FT.ALIASLIST i", "FT.ALIASLIST j", "FT._LIST"], "+OK *2 a b *0 *2 i j"),
        (&["FT.ALIASDEL a", COUNT, "FT.ALIASDEL a"], "+OK -ERR a: no such index -Alias does not exist"),
        (&["FT.ALIASLIST a"], "-Unknown index name"),
        (&["FT.ALIASADD a j", COUNT], "-Alias already exists *1 :2"),
        (&["FT.ALIASADD b a"], "-Unknown index name (or name is an alias itself)"),
        (&["FT.ALTER a SCHEMA ADD n AS g TAG", "FT.TAGVALS i g"], "+OK *2 1 2"),
        (&["FT.DROPINDEX a DD", "KEYS *", CREATE, "FT.ALIASLIST i"], "+OK *1 other +OK *0"),
        (&["FLUSHALL", CREATE, "FT.ALIASLIST i"], "+OK +OK *0"),
        // An index hides an alias, which then takes over without a gap.
        (&["FT.ALIASADD i j", "FT.SEARCH i * LIMIT 0 0", "FT.DROPINDEX i", ALL], "+OK *1 :2 +OK *4 :3 k:1 k:2 other"),
        (&["MULTI", "FT.ALIASUPDATE a j", COUNT, "EXEC"], "+OK +QUEUED +QUEUED *2 +OK *1 :3"),
        (&["EVAL redis.call('FT.ALIASUPDATE','a','j')\treturn(redis.call('FT.SEARCH','a','*')[1]) 0"], ":3"),
        (&["CONFIG SET maxmemory 1", "FT.ALIASDEL a", "FT.ALIASLIST i"], "+OK +OK *0"),
    ] {
        assert_eq!(with_alias(requests), expected, "{requests:?}");
    }
    assert!(with_alias(&["FT.INFO a"]).contains("+index_name i "));
}

#[test]
fn added_fields_are_searched_at_once_if_they_fit() {
    const ALTER: &str = "FT.ALTER i SCHEMA ADD t TEXT";
    const FIND: &str = "FT.SEARCH i @t:tea NOCONTENT DIALECT 2";
    assert_eq!(replies(&["HSET k:2 t teas", ALTER, FIND]), ":1 +OK *2 :1 k:2");
    assert_eq!(replies(&["MULTI", ALTER, FIND, "EXEC"]), "+OK +QUEUED +QUEUED *2 +OK *1 :0");
    assert_eq!(replies(&[ALTER, ALTER]), "+OK -ERR Duplicate field in schema - t");
    assert_eq!(replies(&["FT.ALTER j SCHEMA ADD t TEXT"]), "-Unknown index name");

    let refused = replies(&["CONFIG SET maxmemory 100000", ALTER, FIND]);
    assert!(refused.contains("-OOM the index does not fit") && refused.ends_with("Unknown field 't'"), "{refused}");
}

#[test]
fn an_index_keeps_its_memory_formula_until_that_is_changed() {
    let info_after = |requests: &[&str]| replies(&[requests, &["FT.INFO i"]].concat());
    assert!(info_after(&[]).contains("+memory_formula :2 "));

    let first = ["FT.ALTER i MEMORYFORMULA 1", "FT.ALTER i SCHEMA ADD t TEXT", "CONFIG SET maxmemory 100000"];
    let refused = info_after(&[&first[..], &["FT.ALTER i MEMORYFORMULA 2"]].concat());
    assert!(refused.starts_with("+OK +OK +OK -OOM") && refused.contains("+memory_formula :1 "), "{refused}");

    // The smaller formula is a way out of a full cluster.
    let full = ["FT.ALTER i SCHEMA ADD t TEXT", "CONFIG SET maxmemory 100000", "SET k v"];
    let freed = replies(&[&full[..], &["FT.ALTER i MEMORYFORMULA 1", "SET k v"]].concat());
    assert!(freed.ends_with("'maxmemory'. +OK +OK"), "{freed}");
}

#[test]
fn a_flush_of_database_0_drops_its_indexes() {
    for flush in ["FLUSHDB", "FLUSHALL", "EVAL return\tredis.call('FLUSHDB') 0"] {
        assert_eq!(replies(&[flush, "FT._LIST", CREATE, ALL]), "+OK *0 +OK *1 :0", "{flush}");
    }
    assert_eq!(replies(&["MULTI", "FLUSHALL", CREATE, "EXEC", "FT._LIST"]), "+OK +QUEUED +QUEUED *2 +OK +OK *1 i");
    assert_eq!(
        replies(&["SELECT 1", "FLUSHDB", "HSET k:9 n 9", "SWAPDB 0 1", "SELECT 0", ALL]),
        "+OK +OK :1 +OK +OK *2 :1 k:9"
    );
    assert!(replies(&["SELECT 1", ALL]).contains("on db != 0"));
}

#[test]
fn a_search_sees_the_writes_before_it_and_none_after_it() {
    assert_eq!(replies(&["DEL k:1", ALL, "RENAME other k:3", ALL]), ":1 *2 :1 k:2 +OK *3 :2 k:2 k:3");
    let queued = replies(&["MULTI", "DEL k:1", ALL, "DEL k:2", "EXEC", ALL]);
    assert_eq!(queued, "+OK +QUEUED +QUEUED +QUEUED *3 :1 *2 :1 k:2 :1 *1 :0");
    let script = "EVAL redis.call('HSET','k:1','n',7)\treturn\tredis.call('FT.SEARCH','i','@n:[7,7]') 0";
    assert_eq!(replies(&[script]), "*3 :1 k:1 *2 n 7");
    assert_eq!(replies(&["EVAL_RO return\tredis.call('FT.SEARCH','i','*')[1] 0"]), ":2");
}

#[test]
fn a_limit_discards_the_index_of_its_transaction() {
    let discarded =
        replies(&["CONFIG SET maxmemory 1", "MULTI", "FT.DROPINDEX i", "SETRANGE large 99999 x", "EXEC", "FT._LIST"]);
    assert!(discarded.contains("OOM") && discarded.ends_with(" *1 i"), "{discarded}");
    assert_eq!(replies(&["CONFIG SET maxmemory 1", "FT.SEARCH i * LIMIT 0 0", "FT.DROPINDEX i DD"]), "+OK *1 :2 +OK");
}

#[test]
fn an_index_that_does_not_fit_is_refused_and_evicts_nothing() {
    let large = "SETRANGE other:1 999999 x";
    let limit = "CONFIG SET maxmemory 3000000 maxmemory-policy allkeys-random";
    let refused =
        replies(&[large, limit, "FT.CREATE j SCHEMA t TEXT", "FT.CREATE k PREFIX 1 k: SCHEMA t TEXT", "DBSIZE"]);
    assert!(
        refused.starts_with(":1000000 +OK -OOM the index does not fit") && refused.ends_with(" +OK :4"),
        "{refused}"
    );

    // From then on, its share of each key counts.
    let filled = [
        "FT.CREATE j SCHEMA t TEXT",
        large,
        "CONFIG SET maxmemory 3000000",
        "SET more 1",
        "FT.DROPINDEX j",
        "SET more 1",
    ];
    assert!(replies(&filled).ends_with("'maxmemory'. +OK +OK"));
}

#[test]
fn at_the_memory_limit_no_key_moves_into_an_index() {
    let full = ["SELECT 1", "MSET k:7 v k:8 v k:9 v", "SELECT 0", "CONFIG SET maxmemory 1"];
    for request in ["RENAME other k:3", "SWAPDB 0 1", "EVAL return\tredis.call('RENAME','other','k:3') 0"] {
        let refused = replies(&[&full[..], &[request, ALL]].concat());
        assert!(refused.contains("OOM") && refused.ends_with(" *3 :2 k:1 k:2"), "{request}: {refused}");
    }
    assert!(replies(&[&full[..], &["RENAME k:1 j:1", ALL]].concat()).ends_with("+OK *2 :1 k:2"));
}

#[test]
fn every_command_needs_permission_for_all_keys_of_the_index() {
    let as_user = |rules: &str, request: &str| {
        let user = format!("ACL SETUSER u on nopass {rules}");
        let indexes = ["FT.CREATE i PREFIX 1 k: SCHEMA g TAG", "FT.CREATE own PREFIX 1 own: SCHEMA g TAG"];
        let requests = [&indexes[..], &["FT.ALIASADD a i", &user, "AUTH u x", request]].concat();
        replies_of(TestBackend::new(), &requests).split_off("+OK ".len() * 5)
    };
    let denied = "-NOPERM No permissions to access a key";
    let newer = ["FT.SEARCH a *", "FT.TAGVALS a g", "FT.ALTER i SCHEMA ADD t TEXT", "FT.ALIASLIST i"];
    let of_aliases = ["FT.ALIASADD b i", "FT.ALIASUPDATE a i", "FT.ALIASDEL a"];
    let older = [ALL, "FT.AGGREGATE i *", "FT.INFO i", "FT.DROPINDEX i", "FT.CREATE j PREFIX 1 k: SCHEMA n TAG"];
    for request in [&older[..], &newer, &of_aliases].concat() {
        for rules in ["+@search ~k:1*", "+@search %W~k:*", "+@search ~j:* (+get ~k:*)"] {
            assert_eq!(as_user(rules, request), denied, "{rules}: {request}");
        }
        assert!(!as_user("+@search %R~k*", request).starts_with('-'), "{request}");
        assert!(as_user("+@all -@search ~*", request).starts_with("-NOPERM User u"), "{request}");
    }
    assert_eq!(as_user("+@search %R~k:*", "FT.DROPINDEX i DD"), denied);
    assert_eq!(as_user("+@search ~k:*", "FT.DROPINDEX i DD"), "+OK");
    assert_eq!(as_user("+@search ~k:*", "FT.CREATE j SCHEMA n TAG"), denied);
    assert_eq!(as_user("+@search ~j:*", "FT._LIST"), "*0");
    assert_eq!(as_user("+@search ~own:*", "FT.ALIASUPDATE a own"), denied);
    assert_eq!(as_user("+@search ~own:*", "FT.CREATE a PREFIX 1 own: SCHEMA g TAG"), denied);
    assert!(as_user("+@all ~j:*", "EVAL return(redis.call('FT.SEARCH','i','*')) 0").starts_with(denied));
}

#[test]
fn a_cursor_is_refused_in_a_transaction() {
    let refused = replies(&["MULTI", "FT.AGGREGATE i * WITHCURSOR", "EXEC"]);
    assert!(refused.ends_with("cursors are not available in a transaction or script"), "{refused}");
}
