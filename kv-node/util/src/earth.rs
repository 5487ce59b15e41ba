//! Distances on the earth.
//!
//! The order of operations is that of Redis, because replies show the last bit of a result.

/// The radius that Redis assumes.
pub const EARTH_RADIUS_M: f64 = 6_372_797.560_856;
/// Converts degrees to radians.
pub const RADIANS_PER_DEGREE: f64 = std::f64::consts::PI / 180.0;
/// The limit of longitudes.
pub const LONGITUDE_MAX: f64 = 180.0;
/// The limit of the Web Mercator projection.
pub const LATITUDE_MAX: f64 = 85.051_128_78;

/// The great-circle distance between two pairs of a longitude and a latitude, by the haversine
/// formula.
pub fn distance_m([from_longitude, from_latitude]: [f64; 2], [to_longitude, to_latitude]: [f64; 2]) -> f64 {
    let across = ((to_longitude * RADIANS_PER_DEGREE - from_longitude * RADIANS_PER_DEGREE) / 2.0).sin();
    if across == 0.0 {
        return distance_along_meridian_m(from_latitude, to_latitude);
    }
    let from = from_latitude * RADIANS_PER_DEGREE;
    let to = to_latitude * RADIANS_PER_DEGREE;
    let along = ((to - from) / 2.0).sin();
    let haversine = along * along + from.cos() * to.cos() * across * across;
    // Rounding can take it above 1 for opposite points.
    2.0 * EARTH_RADIUS_M * haversine.min(1.0).sqrt().asin()
}

/// The distance between two latitudes.
pub fn distance_along_meridian_m(from: f64, to: f64) -> f64 {
    EARTH_RADIUS_M * (to * RADIANS_PER_DEGREE - from * RADIANS_PER_DEGREE).abs()
}

/// The meters of a unit of length, in any letter case.
pub fn unit_m(name: &[u8]) -> Option<f64> {
    let units = [("m", 1.0), ("km", 1000.0), ("ft", 0.3048), ("mi", 1609.34)];
    units.into_iter().find(|(unit, _)| name.eq_ignore_ascii_case(unit.as_bytes())).map(|(_, meters)| meters)
}
