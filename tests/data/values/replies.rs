//! The facts in the replies to the commands that show a value. They do not depend on the
//! description, so they find what it forgets.
//!
//! `OBJECT ENCODING` and `MEMORY USAGE` are left out: they show how a store holds a value.

use kv_store::Kind;

use super::facts::{Facts, below, step};
use super::kinds::reader_of;
use super::writer::{ask_all, request};
use crate::cluster::resp::{Connection, Reply};

/// Reads one key.
pub(super) struct Reader<'a> {
    pub(super) server: &'a mut Connection,
    pub(super) key: &'a [u8],
    pub(super) facts: &'a mut Facts,
}

fn bytes(reply: &Reply) -> &[u8] {
    let Reply::Bulk(_, bytes) = reply else { panic!("not a string: {reply:?}") };
    bytes
}

fn number(reply: &Reply) -> i64 {
    reply.integer().unwrap_or_else(|| panic!("not a number: {reply:?}"))
}

/// The milliseconds in a reply to `TIME`.
pub(super) fn time_ms(reply: &Reply) -> i64 {
    let part = |at: usize| reply.items()[at].text().and_then(|text| text.parse::<i64>().ok()).expect("a time");
    1000 * part(0) + part(1) / 1000
}

impl Reader<'_> {
    fn ask<const N: usize>(&mut self, templates: [&str; N]) -> [Reply; N] {
        let replies = ask_all(self.server, &templates.map(|template| request(template, self.key, [])));
        replies.try_into().expect("one reply for each")
    }

    /// Adds each reply as one fact.
    fn add(&mut self, templates: &[&str]) {
        let requests: Vec<_> = templates.iter().map(|template| request(template, self.key, [])).collect();
        for (template, reply) in templates.iter().zip(ask_all(self.server, &requests)) {
            self.facts.add(template, "reply", reply);
        }
    }

    /// Adds each item of a reply as a fact, by its rank.
    fn add_ordered(&mut self, template: &str) {
        let [reply] = self.ask([template]);
        for (rank, item) in reply.items().iter().enumerate() {
            self.facts.add(template, format!("item {rank}"), item.clone());
        }
    }
}

pub(super) fn add(reader: &mut Reader<'_>, kind: Kind) {
    let [name, expiry] = reader.ask(["TYPE #", "PEXPIRETIME #"]);
    reader.facts.add_time("PEXPIRETIME", "reply", number(&expiry));
    if name.text().as_deref() == Some(kind.name()) {
        reader_of(kind)(reader);
    }
    reader.facts.add("TYPE", "reply", name);
}

pub(super) fn string(reader: &mut Reader<'_>) {
    reader.add(&["GET #", "STRLEN #"]);
    if bytes(&reader.ask(["GETRANGE # 0 3"])[0]) == b"HYLL" {
        reader.add(&["PFCOUNT #"]);
    }
}

pub(super) fn hash(reader: &mut Reader<'_>) {
    reader.add(&["HLEN #"]);
    let [all] = reader.ask(["HGETALL #"]);
    let names: Vec<Reply> = all.items().iter().step_by(2).cloned().collect();
    let template = format!("HPEXPIRETIME # FIELDS {}", names.len());
    let times = request(&template, reader.key, names.iter().map(|name| bytes(name).to_vec()));
    let times = ask_all(reader.server, &[times]).remove(0);
    for (field, time) in all.items().chunks(2).zip(times.items()) {
        let name = step("field", bytes(&field[0]));
        reader.facts.add("HGETALL", &name, field[1].clone());
        reader.facts.add_time("HPEXPIRETIME", &name, number(time));
    }
    reader.facts.add("HGETALL", "order", Reply::Many(b'*', names));
}

pub(super) fn list(reader: &mut Reader<'_>) {
    reader.add(&["LLEN #", "LINDEX # -1"]);
    reader.add_ordered("LRANGE # 0 -1");
}

pub(super) fn set(reader: &mut Reader<'_>) {
    reader.add(&["SCARD #"]);
    for member in reader.ask(["SMEMBERS #"])[0].items() {
        reader.facts.add_text("SMEMBERS", step("member", bytes(member)), "present");
    }
}

pub(super) fn sorted_set(reader: &mut Reader<'_>) {
    reader.add(&["ZCARD #", "ZCOUNT # (0 (inf"]);
    reader.add_ordered("ZRANGE # 0 -1 WITHSCORES");
}

pub(super) fn json(reader: &mut Reader<'_>) {
    reader.add(&["JSON.GET #", "JSON.RESP #", "JSON.TYPE # $..*", "JSON.STRLEN # $..*", "JSON.OBJLEN # $..*"]);
}

pub(super) fn stream(reader: &mut Reader<'_>) {
    reader.add(&["XLEN #"]);
    reader.add_ordered("XRANGE # - +");
    let [brief, full, groups] = reader.ask(["XINFO STREAM #", "XINFO STREAM # FULL COUNT 0", "XINFO GROUPS #"]);
    add_report(reader.facts, "XINFO STREAM", &brief, 0);
    add_report(reader.facts, "XINFO STREAM FULL", &full, 0);
    add_reports(reader.facts, "XINFO GROUPS", "group", &groups, 0);
    for group in groups.items() {
        group_of_stream(reader, bytes(&group.items()[1]));
    }
}

/// A transaction has one time, so its idle times can be turned into points in time.
fn group_of_stream(reader: &mut Reader<'_>, group: &[u8]) {
    let of_group = ["XINFO CONSUMERS #", "XPENDING #", "XPENDING # ? - + 1000000"];
    let mut requests = ["MULTI", "TIME", "EXEC"].map(|name| vec![name.into()]).to_vec();
    requests.splice(2..2, of_group.map(|template| request(template, reader.key, [group.to_vec()])));
    let replies = ask_all(reader.server, &requests).pop().expect("a reply");
    let [time, consumers, summary, pending] = replies.items() else { panic!("not four replies: {replies:?}") };
    assert!(!replies.items().iter().any(Reply::is_error), "{replies:?}");
    let now_ms = time_ms(time);
    add_reports(reader.facts, &below("XINFO CONSUMERS", step("group", group)), "consumer", consumers, now_ms);
    let place = below("XPENDING", step("group", group));
    reader.facts.add(&place, "summary", summary.clone());
    add_pending(reader.facts, &place, pending, |idle| since(idle, now_ms));
}

/// When an idle time has begun. -1 is a mark.
fn since(idle: &Reply, now_ms: i64) -> i64 {
    if number(idle) < 0 { number(idle) } else { now_ms - number(idle) }
}

/// Adds the reports of groups or of consumers. Each begins with its name.
fn add_reports(facts: &mut Facts, place: &str, sort: &str, reports: &Reply, now_ms: i64) {
    for report in reports.items() {
        add_report(facts, &below(place, step(sort, bytes(&report.items()[1]))), report, now_ms);
    }
}

/// Adds every field of a report, also those that this test does not know.
fn add_report(facts: &mut Facts, place: &str, report: &Reply, now_ms: i64) {
    for pair in report.items().chunks(2) {
        let name = pair[0].text().expect("the name of a field");
        match (name.as_str(), &pair[1]) {
            ("groups", all @ Reply::Many(..)) => add_reports(facts, place, "group", all, now_ms),
            ("consumers", all @ Reply::Many(..)) => add_reports(facts, place, "consumer", all, now_ms),
            ("pending", all @ Reply::Many(..)) => add_pending(facts, place, all, number),
            ("seen-time" | "active-time", time) => facts.add_time(place, &name, number(time)),
            ("idle" | "inactive", idle) => facts.add_time(place, &name, since(idle, now_ms)),
            (_, other) => facts.add(place, &name, other.clone()),
        }
    }
}

fn add_pending(facts: &mut Facts, place: &str, all: &Reply, time: impl Fn(&Reply) -> i64) {
    for one in all.items() {
        let [id, owner @ .., delivered, count] = one.items() else { panic!("not a pending entry: {one:?}") };
        let entry = below(place, step("pending", bytes(id)));
        owner.iter().for_each(|owner| facts.add(&entry, "owner", owner.clone()));
        facts.add_time(&entry, "delivery-time", time(delivered));
        facts.add(&entry, "deliveries", count.clone());
    }
}
