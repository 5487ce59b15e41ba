//! Positions on the earth, and the cells of the grid that turns them into scores.
//!
//! A grid of `step` bits divides each coordinate into 2^`step` parts. The hash of a cell has the
//! bits of its column and its row in turn, so the cells within a larger one have consecutive
//! hashes. A score is the hash of a cell of the finest grid.
//!
//! The order of operations is that of Redis, because replies show the last bit of a result.

use std::ops::Range;

use kv_node_util::earth::{self, LATITUDE_MAX, LONGITUDE_MAX};
use kv_store::values::sorted_set::Score;

pub(super) const STEP_MAX: u32 = 26;

/// A position, in degrees.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Point {
    pub(super) longitude: f64,
    pub(super) latitude: f64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Cell {
    column: u64,
    row: u64,
    step: u32,
}

impl Point {
    /// The center of the cell with this score. Any score has one, also if `ZADD` has set it.
    pub(super) fn of(score: Score) -> Point {
        let hash = if score.get() < 0.0 { score.get() as i64 as u64 } else { score.get() as u64 };
        let cell = Cell { column: gather(hash >> 1), row: gather(hash), step: STEP_MAX };
        let center = |degrees: Range<f64>, max: f64| ((degrees.start + degrees.end) / 2.0).clamp(-max, max);
        Point { longitude: center(cell.longitudes(), LONGITUDE_MAX), latitude: center(cell.latitudes(), LATITUDE_MAX) }
    }

    pub(super) fn is_valid(self) -> bool {
        self.longitude.abs() <= LONGITUDE_MAX && self.latitude.abs() <= LATITUDE_MAX
    }

    pub(super) fn score(self) -> Score {
        self.cell(STEP_MAX).scores().start
    }

    pub(super) fn cell(self, step: u32) -> Cell {
        Cell { column: part(self.longitude, LONGITUDE_MAX, step), row: part(self.latitude, LATITUDE_MAX, step), step }
    }

    /// The standard geohash, whose latitudes reach the poles. Its last character has no bits.
    pub(super) fn geohash(self) -> String {
        const DIGITS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let hash = Cell { row: part(self.latitude, 90.0, STEP_MAX), ..self.cell(STEP_MAX) }.hash();
        (1..=10).map(|place| char::from(DIGITS[(hash >> (52 - 5 * place)) as usize & 31])).chain(['0']).collect()
    }

    pub(super) fn distance_m(self, other: Point) -> f64 {
        earth::distance_m([self.longitude, self.latitude], [other.longitude, other.latitude])
    }
}

impl Cell {
    /// The cell so far to the east and north. The grid wraps around in both directions.
    pub(super) fn neighbor(self, east: i64, north: i64) -> Cell {
        let moved = |at: u64, by| if by == 0 { at } else { at.wrapping_add_signed(by) % (1 << self.step) };
        Cell { column: moved(self.column, east), row: moved(self.row, north), ..self }
    }

    pub(super) fn longitudes(self) -> Range<f64> {
        degrees(self.column, LONGITUDE_MAX, self.step)
    }

    pub(super) fn latitudes(self) -> Range<f64> {
        degrees(self.row, LATITUDE_MAX, self.step)
    }

    /// The scores of the positions within it.
    pub(super) fn scores(self) -> Range<Score> {
        let score = |hash: u64| Score::new((hash << (2 * (STEP_MAX - self.step))) as f64).expect("an integer");
        score(self.hash())..score(self.hash() + 1)
    }

    fn hash(self) -> u64 {
        spread(self.column) << 1 | spread(self.row)
    }
}

/// Which part of `-max..max` has these degrees.
fn part(degrees: f64, max: f64, step: u32) -> u64 {
    ((degrees + max) / (2.0 * max) * f64::from(1u32 << step)) as u64
}

fn degrees(part: u64, max: f64, step: u32) -> Range<f64> {
    let edge = |part: u64| -max + part as f64 / f64::from(1u32 << step) * (2.0 * max);
    edge(part)..edge(part + 1)
}

/// Groups of 1, 2, 4, ... bits, with as many zeros between them.
const GROUPS: [u64; 6] = [
    0x5555_5555_5555_5555,
    0x3333_3333_3333_3333,
    0x0f0f_0f0f_0f0f_0f0f,
    0x00ff_00ff_00ff_00ff,
    0x0000_ffff_0000_ffff,
    0x0000_0000_ffff_ffff,
];

/// Moves 32 bits to the even positions.
fn spread(bits: u64) -> u64 {
    (0..5).rev().fold(bits, |bits, level| (bits | bits << (1 << level)) & GROUPS[level])
}

/// The bits at the even positions.
fn gather(bits: u64) -> u64 {
    (0..5).fold(bits & GROUPS[0], |bits, level| (bits | bits >> (1 << level)) & GROUPS[level + 1])
}
