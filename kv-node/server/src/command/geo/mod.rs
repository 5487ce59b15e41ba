//! Commands on positions, which are the scores of a sorted set.

mod area;
mod cell;
mod polygon;
pub(super) mod search;

use bytes::Bytes;
use kv_node_resp::Frame;
use kv_node_util::earth;
use kv_store::Outcome;
use kv_store::values::sorted_set::{ScoreCondition, SortedSetOp, SortedSetRef};

use self::cell::Point;
use super::Action;
use super::args::Arguments;
use super::collection::{KEY, PER_ELEMENT, parse_score, read};
use super::table::Command;
use crate::command::spec::flags::{READ, WRITE};
use crate::command::spec::keys::{self, Keys};
use crate::command::spec::{Argument, CommandError, Group};
use crate::node::client::Client;
use crate::replication::errors::reply_to_write;

const GEO: Command = Command {
    flags: READ,
    keys: Keys::ONE,
    group: Group::Geo,
    since: "3.2.0",
    complexity: PER_ELEMENT,
    ..Command::DEFAULT
};
const MEMBER: Argument = Argument::string("member");
const LONGITUDE: Argument = Argument::double("longitude");
const LATITUDE: Argument = Argument::double("latitude");
const UNIT: Argument = Argument::one_of(
    "unit",
    &[Argument::word("m", "M"), Argument::word("km", "KM"), Argument::word("ft", "FT"), Argument::word("mi", "MI")],
);

pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "geoadd",
        arity: -5,
        flags: WRITE,
        keys: Keys::one(keys::CHANGE),
        summary: "Adds members with their positions, or moves them.",
        arguments: &[
            KEY,
            Argument::one_of("condition", &[Argument::word("nx", "NX"), Argument::word("xx", "XX")]).optional(),
            Argument::word("change", "CH").optional(),
            Argument::block("data", &[LONGITUDE, LATITUDE, MEMBER]).multiple(),
        ],
        run: add,
        ..GEO
    },
    Command {
        name: "geopos",
        arity: -2,
        summary: "Returns the longitudes and latitudes of members.",
        arguments: &[KEY, MEMBER.optional_multiple()],
        run: |_, request| of_each(request, |point| point.map_or(Frame::NullArray, coordinates)),
        ..GEO
    },
    Command {
        name: "geohash",
        arity: -2,
        summary: "Returns the positions of members as geohash strings.",
        arguments: &[KEY, MEMBER.optional_multiple()],
        run: |_, request| of_each(request, |point| point.map_or(Frame::Null, |point| Frame::text(point.geohash()))),
        ..GEO
    },
    Command {
        name: "geodist",
        arity: -4,
        summary: "Returns the distance between two members.",
        arguments: &[KEY, Argument::string("member1"), Argument::string("member2"), UNIT.optional()],
        run: distance_between,
        ..GEO
    },
];

fn add(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let mut options = Arguments::new(&request[2..]);
    let mut flags = [false; 3];
    while let Some(place) = ["NX", "XX", "CH"].iter().position(|word| options.accept(word)) {
        flags[place] = true;
    }
    let [if_absent, if_present, counts_changes] = flags;
    let (places @ [_, ..], []) = options.rest().as_chunks() else { return Err(CommandError::Syntax) };
    if if_absent && if_present {
        return Err(CommandError::Syntax);
    }
    let members =
        places.iter().map(|[longitude, latitude, member]| Ok((&member[..], point(longitude, latitude)?.score())));
    let members = members.collect::<Result<Vec<_>, CommandError>>()?;
    let condition = ScoreCondition { adds_none: if_present, lowers_none: if_absent, raises_none: if_absent };
    Action::write(&SortedSetOp::Add { members, condition }.on(&request[1]), move |outcome| match outcome {
        Outcome::Integers(counts) => {
            Frame::Integer(counts.into_iter().take(1 + usize::from(counts_changes)).flatten().sum())
        }
        refused => reply_to_write(refused),
    })
}

/// Replies with an item for each member of a request.
fn of_each(request: &[Bytes], item: fn(Option<Point>) -> Frame) -> Result<Action, CommandError> {
    let members = request[2..].to_vec();
    read(&request[1], members.len().max(1), move |stored| {
        let set = SortedSetRef::of(stored)?;
        Ok(Frame::Array(members.iter().map(|member| item(set.score(member).map(Point::of))).collect()))
    })
}

fn distance_between(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let unit_m = match &request[4..] {
        [] => 1.0,
        [unit] => unit_m(unit)?,
        _ => return Err(CommandError::Syntax),
    };
    let members = [request[2].clone(), request[3].clone()];
    read(&request[1], members.len(), move |stored| {
        let set = SortedSetRef::of(stored)?;
        let [from, to] = members.map(|member| set.score(&member).map(Point::of));
        Ok(from.zip(to).map_or(Frame::Null, |(from, to)| distance(from.distance_m(to) / unit_m)))
    })
}

fn number(argument: &[u8], error: &'static str) -> Result<f64, CommandError> {
    parse_score(argument).map(|score| score.get()).ok_or(CommandError::other(error))
}

fn point(longitude: &[u8], latitude: &[u8]) -> Result<Point, CommandError> {
    let error = "ERR value is not a valid float";
    let longitude = number(longitude, error)?;
    let latitude = number(latitude, error)?;
    Some(Point { longitude, latitude })
        .filter(|point| point.is_valid())
        .ok_or_else(|| CommandError::other(format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}")))
}

fn unit_m(unit: &[u8]) -> Result<f64, CommandError> {
    earth::unit_m(unit).ok_or(CommandError::other("ERR unsupported unit provided. please use M, KM, FT, MI"))
}

/// With four decimals. Redis scales it before it rounds.
fn distance(distance: f64) -> Frame {
    let scaled = (distance * 10_000.0).round_ties_even() as u64;
    Frame::text(format!("{}.{:04}", scaled / 10_000, scaled % 10_000))
}

fn coordinates(point: Point) -> Frame {
    let degrees = |degrees: f64| {
        Frame::Double(format!("{degrees:.17}").trim_end_matches('0').trim_end_matches('.').to_owned().into())
    };
    Frame::Array(vec![degrees(point.longitude), degrees(point.latitude)])
}
