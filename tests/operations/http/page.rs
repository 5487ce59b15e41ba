//! The page that shows the cluster, in a real browser, and the JSON that it is made from.

use std::fs;

use serde_json::Value;

use super::browser::{Browser, Look};
use super::run;
use crate::cluster::http::{exchange, get, parse};
use crate::cluster::{Cluster, Setup, eventually, free_port, run_kv_node};

const DESKTOP: Look = Look { width: 1280, scheme: "light" };
const DARK: Look = Look { width: 1280, scheme: "dark" };
const PHONE: Look = Look { width: 360, scheme: "light" };

pub(crate) fn overview(port: u16) -> Value {
    let (status, json) = get(port, "/cluster.json");
    assert_eq!(status, 200, "{json}");
    serde_json::from_str(&json).expect("JSON")
}

#[test]
fn any_node_shows_all_nodes() {
    let mut cluster = Cluster::prepare(Setup::default());
    let ports = [1, 2, 3].map(|id| run(&mut cluster, id));
    let leader = cluster.leader();
    let mut client = cluster.client(leader);
    for number in 0..5 {
        redis::cmd("SET").arg(number).arg("value").exec(&mut client).expect("confirmed");
    }
    cluster.settle();
    for port in ports {
        eventually("an overview with the roles and the keys", || {
            let shown = overview(port);
            let nodes = shown["nodes"].as_array().expect("nodes");
            let of = |node: &Value, name: &str| node["overview"]["status"][name].clone();
            let is_right = |node: &Value| {
                let is_leader = node["id"] == leader;
                let followers = node["overview"]["followers_lag"].as_object().map_or(0, serde_json::Map::len);
                of(node, "role") == if is_leader { "leader" } else { "follower" }
                    && node["overview"]["keys"] == 5
                    && followers == if is_leader { 2 } else { 0 }
                    && !node["overview"]["series"]["writes_per_s"].as_array().expect("numbers").is_empty()
                    && node["overview"]["events"].to_string().contains("\"started\"")
            };
            let are_equal = shown["compared"]["are_equal"] == true;
            if nodes.len() == 3 && nodes.iter().all(is_right) && are_equal { Ok(()) } else { Err(shown.to_string()) }
        });
    }
    cluster.kill(leader);
    let port = ports[leader % 3];
    eventually("a node without an overview", || {
        let shown = overview(port);
        if shown["nodes"][leader - 1]["overview"].is_null() { Ok(()) } else { Err(shown.to_string()) }
    });
}

/// All plots and tables, as they are shown.
const PARTS: &str = "(() => {
  const texts = elements => [...elements].map(element => element.innerText);
  const rows = name => [...document.querySelectorAll(name)].map(row => texts(row.children));
  const isDrawn = path => path.getTotalLength() > 0 && getComputedStyle(path).stroke !== 'none';
  const plot = figure => [
    figure.querySelector('span').innerText,
    figure.querySelector('b').innerText,
    [...figure.querySelectorAll('path:not(.grid)')].filter(isDrawn).length,
  ];
  return {
    plots: [...document.querySelectorAll('#plots figure')].map(plot),
    columns: texts(document.querySelectorAll('#columns th')),
    nodes: rows('#rows tr'),
    events: rows('#events tr'),
  };
})()";

/// How the text in each column of the table of nodes ends; nothing where there is a number alone.
const COLUMNS: [(&str, &[&str]); 12] = [
    ("Node", &[]),
    ("Role", &["leader", "follower"]),
    ("Address", &[":7001"]),
    ("State hash", &[]),
    ("Requests/s", &[]),
    ("Latency", &[" ms", " s"]),
    ("Log sync", &[" ms", " s"]),
    ("Lag", &[]),
    ("Data", &["B"]),
    ("Disk free", &["B"]),
    ("Uptime", &["s", "m", "h"]),
    ("Version", &[env!("CARGO_PKG_VERSION")]),
];

/// Waits until each plot has its lines, and each cell of the tables its text. Clients of all nodes
/// write meanwhile.
fn expect_all_parts(browser: &mut Browser, cluster: &Cluster, leader: usize) {
    let mut clients = [1, 2, 3].map(|id| cluster.client(id));
    eventually("all plots and tables", || {
        for client in &mut clients {
            redis::cmd("SET").arg(1).arg("value").exec(client).map_err(|error| error.to_string())?;
        }
        let shown = browser.value(PARTS);
        // Only the leader knows how many writes there are, and how far its followers are.
        let lines = [("Writes per second", 1), ("Latency, p99", 3), ("Log sync, p99", 3), ("Replication lag", 2)];
        let is_plotted = lines.iter().enumerate().all(|(place, (title, lines))| {
            let plot = &shown["plots"][place];
            let has_number =
                plot[1].as_str().is_some_and(|text| text.starts_with(|first: char| first.is_ascii_digit()));
            plot[0] == *title && has_number && plot[2] == *lines
        });
        let is_filled = |node: usize, column: usize| {
            let (title, ends) = COLUMNS[column];
            let text = shown["nodes"][node][column].as_str().unwrap_or_default();
            let is_empty = title == "Lag" && node + 1 == leader;
            let is_right = ends.is_empty() || ends.iter().any(|end| text.ends_with(end));
            shown["columns"][column] == title && !text.is_empty() && (text == "\u{2013}") == is_empty && is_right
        };
        let has_nodes = (0..3).all(|node| (0..COLUMNS.len()).all(|column| is_filled(node, column)));
        let has_event = |node: usize| {
            let events = shown["events"].as_array().into_iter().flatten();
            let of_node = events.filter(|event| event[1] == format!("Node {node}"));
            of_node.into_iter().any(|event| event[0].as_str().is_some_and(|time| time.len() == 8) && event[2] != "")
        };
        let has_all = is_plotted && has_nodes && (1..=3).all(has_event);
        if has_all { Ok(()) } else { Err(format!("{shown:#}")) }
    });
}

#[test]
#[ignore = "needs Chromium"]
fn the_page_shows_the_cluster_in_a_browser() {
    let mut browser = Browser::start();
    let mut cluster = Cluster::prepare(Setup::default());
    let ports = [1, 2, 3].map(|_| free_port());
    for id in 1..=3 {
        // The user chooses this text, so it must stay text.
        let address = format!("<b>kv{id}</b>:7001");
        cluster.run_with(id, &["--http", &format!("127.0.0.1:{}", ports[id - 1]), "--advertise", &address]);
    }
    let mut client = cluster.client(cluster.leader());
    for number in 0..1234 {
        redis::cmd("SET").arg(number).arg("value").exec(&mut client).expect("confirmed");
    }

    browser.open(ports[0], "/", DESKTOP);
    let mut leader = cluster.leader();
    expect_all_parts(&mut browser, &cluster, leader);
    let mut backgrounds = Vec::new();
    for look in [DESKTOP, DARK, PHONE] {
        browser.open(ports[0], "/", look);
        leader = cluster.leader();
        browser.wait_for(&format!("Node {leader} is leader, 3 of 3 reachable"));
        browser.wait_for("1,234 keys");
        for id in 1..=3 {
            let role = if id == leader { "leader" } else { "follower" };
            let row = browser.value(&format!("document.querySelectorAll('#rows tr')[{}].innerText", id - 1));
            let row = row.as_str().expect("a row");
            assert!(row.contains(role) && row.contains(&format!("<b>kv{id}</b>:7001")), "{look:?}: {row}");
        }
        let is_too_wide = browser.value("document.documentElement.scrollWidth > document.documentElement.clientWidth");
        assert_eq!(is_too_wide, Value::Bool(false), "{look:?}: it is wider than the screen");
        backgrounds.push(browser.value("getComputedStyle(document.body).backgroundColor"));
    }
    assert!(backgrounds[0] != backgrounds[1] && backgrounds[0] == backgrounds[2], "{backgrounds:?}");
    let described = browser.call("Accessibility.getFullAXTree", serde_json::json!({})).to_string();
    for name in ["Writes per second in the last 5 minutes", "Replication lag in the last 5 minutes", "Recent events"] {
        assert!(described.contains(name), "screen readers are not told {name:?}");
    }
    assert_eq!(browser.complaints, [""; 0]);

    // The page is at node 1, and another node goes.
    let gone = if leader == 3 { 2 } else { 3 };
    cluster.kill(gone);
    browser.wait_for(&format!("Node {gone} is unreachable from node 1."));
    cluster.kill(1);
    browser.wait_for("This node is not responding");
    cluster.run_with(1, &["--http", &format!("127.0.0.1:{}", ports[0])]);
    browser.wait_for("2 of 3 reachable");
}

/// Sets a memory limit, and makes 40 keys of four types in database 1. Returns a blocked client and
/// a subscriber.
pub(super) fn use_all_types(cluster: &Cluster) -> [redis::Connection; 2] {
    let mut requests = redis::pipe();
    requests.cmd("CONFIG").arg(&["SET", "maxmemory", "16mb"]).cmd("SELECT").arg(1);
    for number in 0..10 {
        requests.hset(format!("hash {number}"), "field", 1).rpush(format!("list {number}"), 1);
        requests.zadd(format!("ranks {number}"), "member", 1).sadd(format!("set {number}"), 1);
    }
    requests.exec(&mut cluster.client(1)).expect("confirmed");
    [&["BLPOP", "jobs", "0"][..], &["SUBSCRIBE", "news"]].map(|request| {
        let mut client = cluster.client(1);
        client.send_packed_command(&redis::cmd(request[0]).arg(&request[1..]).get_packed_command()).expect("sent");
        client
    })
}

#[test]
#[ignore = "needs Chromium"]
fn the_page_shows_data_and_clients() {
    let (mut cluster, port) = (Cluster::prepare_one(), free_port());
    let archive = format!("--archive={}", cluster.dir(0).display());
    cluster.run_with(1, &[&format!("--http=127.0.0.1:{port}"), &archive, "--archive-interval=100ms"]);
    let (_waiting, mut browser) = (use_all_types(&cluster), Browser::start());
    browser.open(port, "/", DESKTOP);
    let memory = ["Limit\n16.0 MiB, 0% used", "Archive\nup to date"];
    let limits = ["SET", "maxmemory-databases", "1=32kb:allkeys-lru"];
    redis::cmd("CONFIG").arg(&limits).exec(&mut cluster.client(1)).expect("confirmed");
    let keys = ["Keys\n40\nhash\n10\nlist\n10\nset\n10\nsorted set\n10", "1\tallkeys-lru\t", "% of 32.0 KiB\t40\t"];
    for text in [&memory[..], &keys, &["Blocked\n1\nSubscribers\n1", "Slowest commands, p99"]].concat() {
        browser.wait_for(text);
    }
    assert_eq!(browser.complaints, [""; 0]);
}

/// The indexes of a restored cluster begin at about 10^15.
#[test]
fn a_follower_without_data_lags_only_by_the_entries_since_a_restore() {
    let (old, mut cluster) = (Cluster::start_one(), Cluster::prepare(Setup::default()));
    let [file, dir] = [old.dir(0), cluster.dir(1)].map(|path| path.display().to_string());
    for command in [["backup", "--addr", &old.address(1), "--to", &file], ["restore", &file, "--dir", &dir, "--json"]] {
        assert!(run_kv_node(&command).status.success(), "{command:?}");
    }
    let ports = [1, 2, 3].map(|id| run(&mut cluster, id));
    ports.into_iter().for_each(super::await_ready);
    // A new leader knows nothing of the log of a node that is down.
    let leader = cluster.leader();
    cluster.kill(leader);
    let (next, name) = (cluster.leader(), format!("kv_follower_lag_entries{{peer=\"{leader}\"}}"));
    let lag = eventually("the lag", || super::value(&get(ports[next - 1], "/metrics").1, &name).ok_or("unknown"));
    assert!(lag > 0.0 && lag < 1000.0, "{lag}");
}

#[test]
#[ignore = "needs Chromium"]
fn the_page_asks_for_the_password() {
    let (files, port) = (tempfile::tempdir().expect("temporary directory"), free_port());
    let file = files.path().join("password");
    fs::write(&file, "s\u{e9}cret\n").expect("written");
    let mut cluster = Cluster::prepare_one();
    cluster.run_with(1, &["--password-file", &file.display().to_string(), "--http", &format!("127.0.0.1:{port}")]);
    eventually("the node is ready", || match get(port, "/readyz") {
        (200, _) => Ok(()),
        (code, reasons) => Err(format!("{code} {reasons}")),
    });
    assert_eq!((get(port, "/").0, get(port, "/cluster.json").0), (200, 401));
    let ask = |more: &str| {
        exchange(port, &format!("GET /cluster.json HTTP/1.1\r\nHost: a\r\n{more}Connection: close\r\n\r\n"))
    };
    assert!(ask("").contains("www-authenticate: Basic"), "a browser asks for it");
    assert!(!ask("X-KV-Page: 1\r\n").contains("www-authenticate"), "the page asks for it");
    // `default:sécret`
    let answer = parse(&ask("Authorization: Basic ZGVmYXVsdDpzw6ljcmV0\r\n"));
    assert!(answer.0 == 200 && !answer.1.contains("cret"), "{answer:?}");

    let mut browser = Browser::start();
    browser.open(port, "/", DESKTOP);
    browser.wait_for("This node requires a password");
    // With the keyboard alone. The field has the focus.
    browser.type_text("wrong");
    browser.press("Enter", 13, "\r");
    browser.wait_for("Wrong username or password");
    browser.type_text("s\u{e9}cret");
    browser.press("Enter", 13, "\r");
    browser.wait_for("Node 1 is leader");

    let mut browser = Browser::start();
    browser.open_url(&format!("http://default:s%C3%A9cret@127.0.0.1:{port}/"), DESKTOP);
    browser.wait_for("Node 1 is leader");
}
