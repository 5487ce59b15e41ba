//! The area of a search, and the members of a sorted set that lie in it.
//!
//! At most nine cells cover an area, and each is one range of scores. So a search looks only at
//! members near the area. The cells and their order are those of Redis, which shows in unsorted
//! replies.

use std::ops::{Bound, Range};

use kv_node_util::earth::{EARTH_RADIUS_M, RADIANS_PER_DEGREE, distance_along_meridian_m};
use kv_store::values::sorted_set::{Score, SortedRange, SortedSetRef};

use super::cell::{Cell, Point, STEP_MAX};

/// Half of the equator in the Web Mercator projection.
const HALF_EQUATOR_M: f64 = 20_037_726.37;

/// The cell of the center and its neighbors, as steps to the east and to the north.
const AROUND: [(i64, i64); 9] = [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];

#[derive(Clone, Copy)]
pub(super) struct Area {
    pub(super) center: Point,
    pub(super) shape: Shape,
    /// The unit of the shape, and of the distances that are found.
    pub(super) unit_m: f64,
}

#[derive(Clone, Copy)]
pub(super) enum Shape {
    Circle { radius: f64 },
    Box { width: f64, height: f64 },
}

/// A member within an area.
pub(super) struct Found<'a> {
    pub(super) member: &'a [u8],
    pub(super) score: Score,
    pub(super) distance_m: f64,
}

impl Area {
    pub(super) fn members(self, set: SortedSetRef<'_>) -> impl Iterator<Item = Found<'_>> {
        self.ranks(set).flat_map(move |ranks| set.range(ranks)).filter_map(move |(member, score)| {
            Some(Found { member, score, distance_m: self.distance_within_m(Point::of(score))? })
        })
    }

    /// How many members a search looks at.
    pub(super) fn candidates_count(self, set: SortedSetRef<'_>) -> u64 {
        self.ranks(set).map(|ranks| ranks.end - ranks.start).sum()
    }

    fn ranks(self, set: SortedSetRef<'_>) -> impl Iterator<Item = Range<u64>> {
        let scores = self.cells().into_iter().map(Cell::scores);
        scores.map(move |Range { start, end }| {
            set.ranks(SortedRange::Scores(Bound::Included(start), Bound::Excluded(end)))
        })
    }

    /// The distance of a point from the center; `None` if it is outside.
    fn distance_within_m(self, point: Point) -> Option<f64> {
        match self.shape {
            Shape::Circle { radius } => Some(self.center.distance_m(point)).filter(|m| *m <= radius * self.unit_m),
            Shape::Box { width, height } => {
                let abreast = Point { longitude: self.center.longitude, ..point };
                let is_within = distance_along_meridian_m(point.latitude, self.center.latitude)
                    <= height * self.unit_m / 2.0
                    && point.distance_m(abreast) <= width * self.unit_m / 2.0;
                is_within.then(|| self.center.distance_m(point))
            }
        }
    }

    fn cells(self) -> Vec<Cell> {
        let (longitudes, latitudes) = self.bounds();
        let mut step = self.step();
        let first = self.center.cell(step);
        let falls_short = first.neighbor(0, 1).latitudes().end < latitudes.end
            || first.neighbor(0, -1).latitudes().start > latitudes.start
            || first.neighbor(1, 0).longitudes().end < longitudes.end
            || first.neighbor(-1, 0).longitudes().start > longitudes.start;
        if falls_short && step > 1 {
            step -= 1;
        }
        let center = self.center.cell(step);
        let ends_within = |direction: i64, cell: Range<f64>, area: &Range<f64>| match direction {
            -1 => step > 1 && cell.start < area.start,
            1 => step > 1 && cell.end > area.end,
            _ => false,
        };
        let mut cells = Vec::with_capacity(AROUND.len());
        for (east, north) in AROUND {
            let cell = center.neighbor(east, north);
            let is_useless = ends_within(east, center.longitudes(), &longitudes)
                || ends_within(north, center.latitudes(), &latitudes);
            // In a coarse grid, the neighbors on both sides are the same cell.
            if !is_useless && !cells.contains(&cell) {
                cells.push(cell);
            }
        }
        cells
    }

    /// The finest grid whose cells are about as large as the area.
    fn step(self) -> u32 {
        let radius = match self.shape {
            Shape::Circle { radius } => radius,
            Shape::Box { width, height } => ((width / 2.0) * (width / 2.0) + (height / 2.0) * (height / 2.0)).sqrt(),
        };
        // A tiny radius can become 0 in meters, and no doubling would end.
        let radius_m = radius * self.unit_m;
        if radius_m == 0.0 {
            return STEP_MAX;
        }
        let doubled = std::iter::successors(Some(radius_m), |m| Some(m * 2.0));
        let doublings = doubled.take_while(|m| *m < HALF_EQUATOR_M).count() as u32;
        // Cells are narrower near the poles.
        let coarser = [66.0, 80.0].into_iter().filter(|from| self.center.latitude.abs() > *from).count() as u32;
        doublings.saturating_sub(1 + coarser).clamp(1, STEP_MAX)
    }

    /// The longitudes and latitudes that it spans.
    fn bounds(self) -> (Range<f64>, Range<f64>) {
        let (across, along) = match self.shape {
            Shape::Circle { radius } => (radius, radius),
            Shape::Box { width, height } => (width / 2.0, height / 2.0),
        };
        let Point { longitude, latitude } = self.center;
        let north = self.unit_m * along / EARTH_RADIUS_M / RADIANS_PER_DEGREE;
        let nearest_pole = if latitude < 0.0 { latitude - north } else { latitude + north };
        let east =
            self.unit_m * across / EARTH_RADIUS_M / (nearest_pole * RADIANS_PER_DEGREE).cos() / RADIANS_PER_DEGREE;
        (longitude - east..longitude + east, latitude - north..latitude + north)
    }
}
