//! Forms of commands that 6d95db43 takes for syntax errors, before and after its upgrade.

use crate::cluster::Release;
use crate::nodes::{Nodes, ask};

/// Each with its reply.
const FORMS: [(&str, &str); 2] = [("BITCOUNT s 1", "4"), ("HEXPIRE h 900 FIELDS 1 f XX", "[0]")];
const NOTIFY: &str = "CONFIG SET notify-keyspace-events KoS";
const CLASSES: &str = "CONFIG GET notify-keyspace-events";
const TOO_NEW: &str = "until the rolling upgrade is complete";

/// A transaction that the leader runs, and a script. Each writes `other` before the form.
fn jobs(form: &str) -> [String; 2] {
    [
        format!("MULTI; EVAL redis.call('set','other',1) 0; {form}; EXEC"),
        format!("EVAL redis.call('set','other',1)return{{redis.call(unpack(ARGV))}} 0 {form}"),
    ]
}

#[test]
fn newer_forms_are_never_half_applied_beside_6d95db43() {
    let mut nodes = Nodes::start_all(Release::Of6d95db43);
    ask(&mut nodes.client(1, 0), "SET s 13; HSET h f v");
    nodes.replace(1, Release::Today);
    nodes.replace(2, Release::Today);
    for leader in [3, 2] {
        nodes.lead(leader);
        let client = &mut nodes.client(1, 0);
        for (form, reply) in FORMS {
            assert_eq!(ask(client, form), reply, "leader {leader}");
            // The commands of a script reach only the leader.
            for job in &jobs(form)[..if leader == 3 { 1 } else { 2 }] {
                let refusal = ask(client, job);
                assert!(refusal.contains(TOO_NEW), "{job}, leader {leader}: {refusal}");
                assert_eq!(ask(client, "EXISTS other"), "0", "{job}, leader {leader}");
            }
        }
        assert!(ask(client, NOTIFY).contains(TOO_NEW));
        assert!(ask(client, &format!("CONFIG SET notify-keyspace-events KEA; {CLASSES}")).ends_with(" AKE]"));
    }

    nodes.replace(3, Release::Today);
    nodes.upgrade();
    let client = &mut nodes.client(nodes.leader() % 3 + 1, 0);
    for (form, reply) in FORMS {
        for job in jobs(form) {
            assert!(ask(client, &job).ends_with(&format!("{reply}]")), "{job}");
        }
    }
    assert!(ask(client, &format!("{NOTIFY}; {CLASSES}")).ends_with(" oKS]"));
    nodes.expect_equal();
}
