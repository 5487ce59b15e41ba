//! `GEOSEARCH`, `GEOSEARCHSTORE`, and the older forms of both.
//!
//! A request is parsed when its key is read, because a member can be the center. So errors come in
//! the order of Redis.

use bytes::Bytes;
use kv_node_resp::Frame;
use kv_store::limits::OP_KEYS_MAX;
use kv_store::values::Origin;
use kv_store::values::sorted_set::{Score, ScoreCondition, SortedSetOp, SortedSetRef};

use super::area::{Area, Found, Shape};
use super::cell::Point;
use super::polygon::Polygon;
use super::{GEO, LATITUDE, LONGITUDE, MEMBER, UNIT, coordinates, distance, number, point, unit_m};
use crate::command::Action;
use crate::command::args::Arguments;
use crate::command::collection::{COUNT, KEY, bulk, read};
use crate::command::read::Cost;
use crate::command::spec::flags::WRITE;
use crate::command::spec::keys::{self, Keys};
use crate::command::spec::{Argument, CommandError, quote};
use crate::command::table::Command;
use crate::node::client::Client;

const RADIUS: Argument = Argument::double("radius");
const FROM: Argument = Argument::one_of(
    "from",
    &[MEMBER.after("FROMMEMBER"), Argument::block("fromlonlat", &[LONGITUDE, LATITUDE]).after("FROMLONLAT")],
);
const BY: Argument = Argument::one_of(
    "by",
    &[
        Argument::block("circle", &[RADIUS, UNIT]).after("BYRADIUS"),
        Argument::block("box", &[Argument::double("width"), Argument::double("height"), UNIT]).after("BYBOX"),
        Argument::block(
            "polygon",
            &[Argument::integer("num-vertices"), Argument::block("vertices", &[LONGITUDE, LATITUDE]).multiple()],
        )
        .after("BYPOLYGON"),
    ],
);
const ORDER: Argument =
    Argument::one_of("order", &[Argument::word("asc", "ASC"), Argument::word("desc", "DESC")]).optional();
const LIMIT: Argument =
    Argument::block("count-block", &[COUNT.after("COUNT"), Argument::word("any", "ANY").optional()]).optional();
const WITH: Argument = Argument::block(
    "with",
    &[
        Argument::word("withcoord", "WITHCOORD").optional(),
        Argument::word("withdist", "WITHDIST").optional(),
        Argument::word("withhash", "WITHHASH").optional(),
    ],
)
.optional();
const STORE: Argument = Argument::one_of(
    "store",
    &[Argument::key("storekey").after("STORE").at(1), Argument::key("storedistkey").after("STOREDIST").at(2)],
)
.optional();

const SEARCH: Command = Command { complexity: "O(log n + members near the area)", ..GEO };

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "geosearch",
        arity: -7,
        since: "6.2.0",
        summary: "Returns the members within a circle or box.",
        arguments: &[KEY, FROM.optional(), BY, ORDER, LIMIT, WITH],
        differs: "Members at the same distance may come in another order, in all geo searches.",
        run: |client, request| search(client, request, Form::Search),
        ..SEARCH
    },
    Command {
        name: "geosearchstore",
        arity: -8,
        flags: WRITE,
        keys: Keys::one(keys::REPLACE).then(keys::READ, 2, 2),
        since: "6.2.0",
        summary: "Stores the members within a circle or box.",
        arguments: &[
            Argument::key("destination"),
            Argument::key("source").at(1),
            FROM,
            BY,
            ORDER,
            LIMIT,
            Argument::word("storedist", "STOREDIST").optional(),
        ],
        run: |client, request| search(client, request, Form::SearchAndStore),
        ..SEARCH
    },
    Command {
        name: "georadius",
        arity: -6,
        flags: WRITE,
        keys: Keys::ONE
            .then_option(keys::REPLACE, "STORE", 6, |request| target_at(request, 6, &["STORE"]))
            .then_option(keys::REPLACE, "STOREDIST", 6, |request| target_at(request, 6, &["STOREDIST"])),
        summary: "Returns or stores the members within a radius of a position.",
        arguments: &[KEY, LONGITUDE, LATITUDE, RADIUS, UNIT, WITH, LIMIT, ORDER, STORE],
        run: |client, request| search(client, request, Form::AroundPoint { may_store: true }),
        ..SEARCH
    },
    Command {
        name: "georadius_ro",
        arity: -6,
        since: "3.2.10",
        summary: "Returns the members within a radius of a position.",
        arguments: &[KEY, LONGITUDE, LATITUDE, RADIUS, UNIT, WITH, LIMIT, ORDER],
        run: |client, request| search(client, request, Form::AroundPoint { may_store: false }),
        ..SEARCH
    },
    Command {
        name: "georadiusbymember",
        arity: -5,
        flags: WRITE,
        keys: Keys::ONE
            .then_option(keys::REPLACE, "STORE", 5, |request| target_at(request, 5, &["STORE"]))
            .then_option(keys::REPLACE, "STOREDIST", 5, |request| target_at(request, 5, &["STOREDIST"])),
        summary: "Returns or stores the members within a radius of a member.",
        arguments: &[KEY, MEMBER, RADIUS, UNIT, WITH, LIMIT, ORDER, STORE],
        run: |client, request| search(client, request, Form::AroundMember { may_store: true }),
        ..SEARCH
    },
    Command {
        name: "georadiusbymember_ro",
        arity: -5,
        since: "3.2.10",
        summary: "Returns the members within a radius of a member.",
        arguments: &[KEY, MEMBER, RADIUS, UNIT, WITH, LIMIT, ORDER],
        run: |client, request| search(client, request, Form::AroundMember { may_store: false }),
        ..SEARCH
    },
];

/// The options that name a destination.
const STORES: [&str; 2] = ["STORE", "STOREDIST"];

/// The syntax of a command.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    Search,
    SearchAndStore,
    AroundPoint { may_store: bool },
    AroundMember { may_store: bool },
}

#[derive(Default)]
struct Options {
    center: Option<Point>,
    /// Whether that is the position of a member.
    is_from_member: bool,
    /// With its unit in meters.
    shape: Option<(Shape, f64)>,
    /// In place of both. The area is then a circle around it.
    polygon: Option<Polygon>,
    is_descending: Option<bool>,
    count: Option<usize>,
    /// Whether any `count` members will do, instead of the nearest.
    takes_any: bool,
    with_distance: bool,
    with_hash: bool,
    with_coordinates: bool,
    stores: bool,
    stores_distances: bool,
}

fn search(client: &mut Client, request: &[Bytes], form: Form) -> Result<Action, CommandError> {
    let (source, target_at) = match form {
        Form::SearchAndStore => (request[2].clone(), Some(1)),
        Form::AroundPoint { may_store: true } => (request[1].clone(), target_at(request, 6, &STORES)),
        Form::AroundMember { may_store: true } => (request[1].clone(), target_at(request, 5, &STORES)),
        _ => (request[1].clone(), None),
    };
    let request = request.to_vec();
    let space = client.database;
    let Some(target_at) = target_at else {
        return read(&source, cost(source.clone(), request.clone(), form), move |pair| {
            let set = SortedSetRef::of(pair)?;
            let found = parse(&request, form, set).map(|(area, options)| options.reply(area, set));
            Ok(found.unwrap_or_else(CommandError::into_frame))
        });
    };
    let origin = if let Form::SearchAndStore = form { Origin::GeoSearch } else { Origin::GeoRadius };
    Ok(Action::derive(space, move |view| {
        let set = SortedSetRef::of(view.get(&source))?;
        let target = &request[target_at];
        let (area, options) = parse(&request, form, set)?;
        let members: Vec<_> = options.find(area, set).iter().map(|found| options.stored(area, found)).collect();
        let add = |members: &[_]| {
            SortedSetOp::Add { members: members.to_vec(), condition: ScoreCondition::default() }.on(target)
        };
        let ops = Action::encode_rebuild(space, target, origin, members.chunks(OP_KEYS_MAX).map(add).collect())?;
        Ok((ops, Frame::count(members.len())))
    }))
}

/// The place of the last destination that one of `words` names, among the options at `from`.
fn target_at(request: &[Bytes], from: usize, words: &[&str]) -> Option<usize> {
    let is_among =
        |words: &[&str], at: usize| words.iter().any(|word| request[at].eq_ignore_ascii_case(word.as_bytes()));
    let mut at = from;
    let mut target_at = None;
    while at + 1 < request.len() {
        if is_among(words, at) {
            target_at = Some(at + 1);
        }
        at += 1 + usize::from(is_among(&STORES, at));
    }
    target_at
}

/// About how many members a search will look at.
fn cost(key: Bytes, request: Vec<Bytes>, form: Form) -> Cost {
    Cost::measured(move |state, space| {
        let candidates_count = |set| {
            parse(&request, form, set).map_or(0, |(area, options)| {
                area.candidates_count(set) * options.polygon.map_or(1, |polygon| polygon.cost())
            })
        };
        1 + SortedSetRef::of(state.get_in(space, &key)).map_or(0, candidates_count) as usize
    })
}

fn parse(request: &[Bytes], form: Form, set: SortedSetRef<'_>) -> Result<(Area, Options), CommandError> {
    let mut arguments = Arguments::new(&request[if form == Form::SearchAndStore { 3 } else { 2 }..]);
    let mut options = Options { stores: form == Form::SearchAndStore, ..Options::default() };
    match form {
        Form::Search | Form::SearchAndStore => {}
        Form::AroundPoint { .. } => {
            options.center = Some(point(arguments.value()?, arguments.value()?)?);
            options.shape = Some(circle(&mut arguments)?);
        }
        // Redis does not look at the area if the key is absent.
        Form::AroundMember { .. } if set.is_empty() => {
            arguments.several(3)?;
            (options.center, options.shape) = (Some(Point::default()), Some((Shape::Circle { radius: 0.0 }, 1.0)));
        }
        Form::AroundMember { .. } => {
            options.center = Some(position(set, arguments.value()?)?);
            options.shape = Some(circle(&mut arguments)?);
        }
    }
    options.read(arguments, form, set)?;
    if let Some(polygon) = &options.polygon {
        if options.center.is_some() || options.shape.is_some() {
            return Err(CommandError::Syntax);
        }
        let (center, radius) = polygon.circle();
        (options.center, options.shape) = (Some(center), Some((Shape::Circle { radius }, 1.0)));
    }
    if options.stores && options.has_details() {
        let what = if form == Form::SearchAndStore { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
        return Err(CommandError::other(format!(
            "ERR {what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
        )));
    }
    let lacks = |both| {
        CommandError::other(format!("ERR exactly one of {both} can be specified for {}", quote(&request[0], 128)))
    };
    let center = options.center.ok_or_else(|| lacks("FROMMEMBER or FROMLONLAT"))?;
    let (shape, unit_m) = options.shape.ok_or_else(|| lacks("BYRADIUS and BYBOX"))?;
    if options.takes_any && options.count.is_none() {
        return Err(CommandError::other("ERR the ANY argument requires COUNT argument"));
    }
    Ok((Area { center, shape, unit_m }, options))
}

/// The position of a member. In an absent key any will do, because nothing is found.
fn position(set: SortedSetRef<'_>, member: &[u8]) -> Result<Point, CommandError> {
    let position = set.score(member).map(Point::of).or(set.is_empty().then(Point::default));
    position.ok_or(CommandError::other("ERR could not decode requested zset member"))
}

fn circle(arguments: &mut Arguments<'_>) -> Result<(Shape, f64), CommandError> {
    let radius = number(arguments.value()?, "ERR need numeric radius")?;
    if radius < 0.0 {
        return Err(CommandError::other("ERR radius cannot be negative"));
    }
    Ok((Shape::Circle { radius }, unit_m(arguments.value()?)?))
}

fn rectangle(arguments: &mut Arguments<'_>) -> Result<(Shape, f64), CommandError> {
    let width = number(arguments.value()?, "ERR need numeric width")?;
    let height = number(arguments.value()?, "ERR need numeric height")?;
    if width < 0.0 || height < 0.0 {
        return Err(CommandError::other("ERR height or width cannot be negative"));
    }
    Ok((Shape::Box { width, height }, unit_m(arguments.value()?)?))
}

impl Options {
    fn read(&mut self, mut arguments: Arguments<'_>, form: Form, set: SortedSetRef<'_>) -> Result<(), CommandError> {
        let names_area = matches!(form, Form::Search | Form::SearchAndStore);
        let names_target =
            matches!(form, Form::AroundPoint { may_store: true } | Form::AroundMember { may_store: true });
        while let Some(option) = arguments.keyword() {
            let left = arguments.rest().len();
            match option.upper() {
                b"WITHDIST" => self.with_distance = true,
                b"WITHHASH" => self.with_hash = true,
                b"WITHCOORD" => self.with_coordinates = true,
                b"ANY" => self.takes_any = true,
                b"ASC" => self.is_descending = Some(false),
                b"DESC" => self.is_descending = Some(true),
                b"COUNT" => {
                    let count = usize::try_from(arguments.integer()?).ok().filter(|count| *count > 0);
                    self.count = Some(count.ok_or(CommandError::other("ERR COUNT must be > 0"))?);
                }
                word @ (b"STORE" | b"STOREDIST") if names_target => {
                    arguments.value()?;
                    (self.stores, self.stores_distances) = (true, word == b"STOREDIST");
                }
                b"STOREDIST" if form == Form::SearchAndStore => self.stores_distances = true,
                b"FROMMEMBER" if names_area && (self.center.is_none() || self.is_from_member) => {
                    (self.center, self.is_from_member) = (Some(position(set, arguments.value()?)?), true);
                }
                b"FROMLONLAT" if names_area && !self.is_from_member => {
                    self.center = Some(point(arguments.value()?, arguments.value()?)?);
                }
                b"BYRADIUS" if names_area && left >= 2 && !matches!(self.shape, Some((Shape::Box { .. }, _))) => {
                    self.shape = Some(circle(&mut arguments)?);
                }
                b"BYBOX" if names_area && left >= 3 && !matches!(self.shape, Some((Shape::Circle { .. }, _))) => {
                    self.shape = Some(rectangle(&mut arguments)?);
                }
                b"BYPOLYGON" if names_area && left >= 2 => self.polygon = Some(Polygon::read(&mut arguments)?),
                _ => return Err(CommandError::Syntax),
            }
        }
        Ok(())
    }

    fn has_details(&self) -> bool {
        self.with_distance || self.with_hash || self.with_coordinates
    }

    fn find<'a>(&self, area: Area, set: SortedSetRef<'a>) -> Vec<Found<'a>> {
        let count = self.count.unwrap_or(usize::MAX);
        let is_inside =
            |found: &Found<'_>| self.polygon.as_ref().is_none_or(|all| all.contains(Point::of(found.score)));
        let mut found: Vec<_> =
            area.members(set).filter(is_inside).take(if self.takes_any { count } else { usize::MAX }).collect();
        match self.is_descending.or((self.count.is_some() && !self.takes_any).then_some(false)) {
            Some(false) => found.sort_by(|a, b| a.distance_m.total_cmp(&b.distance_m)),
            Some(true) => found.sort_by(|a, b| b.distance_m.total_cmp(&a.distance_m)),
            None => {}
        }
        found.truncate(count);
        found
    }

    fn reply(&self, area: Area, set: SortedSetRef<'_>) -> Frame {
        let item = |found: Found<'_>| {
            if !self.has_details() {
                return bulk(found.member);
            }
            let parts = [
                Some(bulk(found.member)),
                self.with_distance.then(|| distance(found.distance_m / area.unit_m)),
                self.with_hash.then(|| Frame::Integer(found.score.get() as i64)),
                self.with_coordinates.then(|| coordinates(Point::of(found.score))),
            ];
            Frame::Array(parts.into_iter().flatten().collect())
        };
        Frame::Array(self.find(area, set).into_iter().map(item).collect())
    }

    /// The member with the score that it gets in the destination.
    fn stored<'a>(&self, area: Area, found: &Found<'a>) -> (&'a [u8], Score) {
        let distance = || Score::new(found.distance_m / area.unit_m).expect("a distance is a number");
        (found.member, if self.stores_distances { distance() } else { found.score })
    }
}
