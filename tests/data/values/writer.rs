//! Writes random values by commands.

use fastrand::Rng;
use kv_store::Kind;

use super::kinds::forms_of;
use super::seed;
use crate::cluster::resp::{Connection, Reply, Request, show_request, words};

/// All keys are in this slot, which is that of the empty key too.
pub(super) const SLOT: u16 = 0;
pub(super) const TAG: &str = "{06S}";
/// A time that no test reaches: the year 2191.
pub(super) const FUTURE_MS: u64 = 7_000_000_000_000;
/// A time that has passed: the year 2020.
pub(super) const PAST_MS: u64 = 1_600_000_000_000;

/// The form with more elements than one piece can have. It takes much of a test's time.
pub(super) const CROWDED: &str = "crowded";
pub(super) const CROWDED_COUNT: usize = 1005;

/// A sort of value: its name, how many of them are written, and how.
pub(super) type Form = (&'static str, usize, fn(&mut Writer<'_>, &mut Rng));

/// A value that was written.
#[derive(Clone)]
pub(super) struct Value {
    pub(super) key: Vec<u8>,
    pub(super) kind: Kind,
    pub(super) form: &'static str,
    /// The call of [`write_values`] that has written it.
    pub(super) round: u64,
    /// Writes that may be sent again, each with the reply that it has got. The key is their second
    /// word.
    pub(super) retries: Vec<(Request, Reply)>,
}

/// Gathers the requests that write one key.
pub(super) struct Writer<'a> {
    server: &'a mut Connection,
    key: &'a [u8],
    waiting: Vec<Request>,
    /// See [`Value::retries`].
    pub(super) retries: Vec<(Request, Reply)>,
}

/// The words of `template`, with the key for `#` and an argument for each `?`. The other arguments
/// follow.
pub(super) fn request(template: &str, key: &[u8], arguments: impl IntoIterator<Item = Vec<u8>>) -> Request {
    let mut arguments = arguments.into_iter();
    let mut request = words(template);
    for word in &mut request {
        match &word[..] {
            b"#" => *word = key.to_vec(),
            b"?" => *word = arguments.next().expect("an argument"),
            _ => {}
        }
    }
    request.extend(arguments);
    request
}

/// Sends requests at once, and expects no error.
pub(super) fn ask_all(server: &mut Connection, requests: &[Request]) -> Vec<Reply> {
    let replies = server.ask_all(requests);
    for (request, reply) in requests.iter().zip(&replies) {
        assert!(!reply.is_error(), "KV_VALUES_SEED={}: {}: {reply:?}", seed(), show_request(request));
    }
    replies
}

impl Writer<'_> {
    /// Adds a [`request`], and returns it.
    pub(super) fn add(&mut self, template: &str, arguments: impl IntoIterator<Item = Vec<u8>>) -> &Request {
        self.add_again(request(template, self.key, arguments))
    }

    pub(super) fn add_again(&mut self, request: Request) -> &Request {
        self.waiting.push(request);
        self.waiting.last().expect("just pushed")
    }

    /// Sends the requests so far, and returns the last reply.
    pub(super) fn send(&mut self) -> Option<Reply> {
        ask_all(self.server, &std::mem::take(&mut self.waiting)).pop()
    }
}

/// Writes values of every kind, in all forms. `left_out` has names of forms and of kinds. Each
/// round has other keys and values.
pub(super) fn write_values(server: &mut Connection, round: u64, left_out: &[&str]) -> Vec<Value> {
    let random = &mut Rng::with_seed(seed().wrapping_mul(2).wrapping_add(round));
    let forms = Kind::ALL.into_iter().flat_map(|kind| forms_of(kind).iter().map(move |form| (kind, form)));
    let forms = forms.filter(|(kind, (name, ..))| !left_out.contains(name) && !left_out.contains(&kind.name()));
    let forms: Vec<_> = forms.flat_map(|(kind, form)| std::iter::repeat_n((kind, form), form.1)).collect();
    let with_empty_key = random.usize(..forms.len());
    let mut values = Vec::new();
    for (number, (kind, &(form, _, write))) in forms.into_iter().enumerate() {
        let mut key = [format!("{TAG}{round}.{number}:").into_bytes(), short(random)].concat();
        if round == 0 && number == with_empty_key {
            key.clear();
        }
        let mut writer = Writer { server, key: &key, waiting: Vec::new(), retries: Vec::new() };
        write(&mut writer, random);
        match random.u8(..6) {
            0 => _ = writer.add(&format!("PEXPIREAT # {}", future(random)), []),
            1 => _ = writer.add(&format!("EXPIRE # {}", random.u32(100_000..1_000_000_000)), []),
            2 => ["EXPIRE # 100000", "PERSIST #"].into_iter().for_each(|request| _ = writer.add(request, [])),
            _ => {}
        }
        writer.send();
        let retries = writer.retries;
        values.push(Value { key, kind, form, round, retries });
    }
    values
}

impl Value {
    /// Writes a numbered key with requests that are separated by semicolons.
    pub(super) fn of(server: &mut Connection, number: u32, requests: &str) -> Value {
        let key = format!("{TAG}{number}").into_bytes();
        let requests: Vec<Request> = requests.split("; ").chain(["TYPE #"]).map(|one| request(one, &key, [])).collect();
        let name = ask_all(server, &requests).pop().and_then(|reply| reply.text()).expect("a type");
        let kind = Kind::ALL.into_iter().find(|kind| kind.name() == name).expect("the key exists");
        Value { key, kind, form: "given", round: 0, retries: Vec::new() }
    }

    /// Stands for a copy of it under another key.
    pub(super) fn twin(&self) -> Value {
        let mut twin = Value { key: [TAG.as_bytes(), b"twin:", &self.key].concat(), ..self.clone() };
        twin.retries.iter_mut().for_each(|(request, _)| request[1] = twin.key.clone());
        twin
    }
}

/// Copies the first key of each pair to the second one, with `command` and `RESTORE`.
pub(super) fn copy_by_dump<'k>(
    from: &mut Connection,
    to: &mut Connection,
    command: &str,
    keys: impl Iterator<Item = [&'k [u8]; 2]>,
) {
    for [key, new_key] in keys {
        let found = ask_all(from, &[request("PEXPIRETIME #", key, []), request("? #", key, [command.into()])]);
        let at_ms = found[0].integer().expect("a time").max(0);
        let Reply::Bulk(_, payload) = &found[1] else { panic!("no payload: {found:?}") };
        ask_all(to, &[request(&format!("RESTORE # {at_ms} ? ABSTTL"), new_key, [payload.clone()])]);
    }
}

pub(super) fn pick<T: Clone>(random: &mut Rng, all: &[T]) -> T {
    all[random.usize(..all.len())].clone()
}

pub(super) fn future(random: &mut Rng) -> u64 {
    FUTURE_MS + random.u64(..1 << 36)
}

/// An integer of any width.
pub(super) fn integer(random: &mut Rng) -> Vec<u8> {
    let edge = i64::MAX >> random.u32(..63);
    let any = random.i64(..) >> random.u32(..64);
    pick(random, &[edge, edge.wrapping_add(1), !edge, any]).to_string().into_bytes()
}

pub(super) fn binary(random: &mut Rng, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    random.fill(&mut bytes);
    bytes
}

/// At most 40 bytes: nothing, an integer, something that resembles one, or any bytes.
pub(super) fn short(random: &mut Rng) -> Vec<u8> {
    let length = random.usize(1..=40);
    match random.u8(..8) {
        0 => Vec::new(),
        1 | 2 => integer(random),
        3 => pick(random, &["007", "-0", "+1", "1 ", "1.0", "9223372036854775808", "\r\n", "\0", "*"]).into(),
        4 => vec![b'x'; length],
        _ => binary(random, length),
    }
}

/// Some kilobytes, which Redis may or may not compress.
pub(super) fn long(random: &mut Rng) -> Vec<u8> {
    let length = random.usize(6000..7000);
    if random.bool() { binary(random, length) } else { binary(random, 8).repeat(length / 8) }
}

/// So many different results of `make`.
pub(super) fn distinct(random: &mut Rng, count: usize, make: fn(&mut Rng) -> Vec<u8>) -> Vec<Vec<u8>> {
    let mut seen = std::collections::BTreeSet::new();
    std::iter::repeat_with(|| make(random)).filter(|one| seen.insert(one.clone())).take(count).collect()
}
