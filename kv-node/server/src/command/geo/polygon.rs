//! The area of Valkey's `BYPOLYGON`. Its edges are straight in longitude and latitude.

use kv_node_util::earth::RADIANS_PER_DEGREE;

use super::cell::Point;
use super::point;
use crate::command::args::Arguments;
use crate::command::spec::CommandError;

/// Each candidate of a search is compared with every edge.
const VERTICES_COUNT_MAX: u64 = 10_000;
/// The circle around a polygon is measured at so many points of each edge, and gets a margin.
const SAMPLES_PER_EDGE: u32 = 16;
const MARGIN: f64 = 1.05;

pub(super) struct Polygon(Vec<Point>);

impl Polygon {
    pub(super) fn read(arguments: &mut Arguments<'_>) -> Result<Polygon, CommandError> {
        let too_few = || CommandError::other("ERR GEOSEARCH BYPOLYGON must have at least 3 vertices");
        let count = u64::try_from(arguments.integer()?).ok().filter(|count| *count >= 3).ok_or_else(too_few)?;
        if count > VERTICES_COUNT_MAX {
            return Err(CommandError::other(format!("ERR a polygon may have {VERTICES_COUNT_MAX} vertices")));
        }
        let pairs = arguments.several(2 * count).map_err(|_| too_few())?.as_chunks().0;
        pairs.iter().map(|[longitude, latitude]| point(longitude, latitude)).collect::<Result<_, _>>().map(Polygon)
    }

    /// What a candidate costs, in reads of an element.
    pub(super) fn cost(&self) -> u64 {
        1 + self.0.len() as u64 / 32
    }

    fn edges(&self) -> impl Iterator<Item = (Point, Point)> {
        self.0.iter().copied().zip(self.0.iter().copied().cycle().skip(1))
    }

    /// The mean of the vertices on the sphere, from which distances count, and a radius in meters
    /// that covers the polygon.
    pub(super) fn circle(&self) -> (Point, f64) {
        let [x, y, z] = self.0.iter().fold([0.0; 3], |[x, y, z], vertex| {
            let east = vertex.longitude * RADIANS_PER_DEGREE;
            let north = vertex.latitude * RADIANS_PER_DEGREE;
            [x + north.cos() * east.cos(), y + north.cos() * east.sin(), z + north.sin()]
        });
        let center =
            Point { longitude: y.atan2(x) / RADIANS_PER_DEGREE, latitude: z.atan2(x.hypot(y)) / RADIANS_PER_DEGREE };
        let samples = self.edges().flat_map(|(from, to)| {
            (0..SAMPLES_PER_EDGE).map(|step| f64::from(step) / f64::from(SAMPLES_PER_EDGE)).map(move |part| Point {
                longitude: from.longitude + part * (to.longitude - from.longitude),
                latitude: from.latitude + part * (to.latitude - from.latitude),
            })
        });
        (center, MARGIN * samples.map(|sample| center.distance_m(sample)).fold(0.0, f64::max))
    }

    /// Whether a ray from the point to the east crosses an odd number of edges.
    pub(super) fn contains(&self, Point { longitude, latitude }: Point) -> bool {
        let crosses = |(from, to): &(Point, Point)| {
            let part = (latitude - from.latitude) / (to.latitude - from.latitude);
            (from.latitude > latitude) != (to.latitude > latitude)
                && longitude < from.longitude + part * (to.longitude - from.longitude)
        };
        self.edges().filter(crosses).count() % 2 == 1
    }
}
