//! The positions of `GEO` fields, and the circles of queries.

use kv_node_util::earth::{self, LATITUDE_MAX, LONGITUDE_MAX};

use crate::error::{Result, mistake};
use crate::words::parse_number;

/// A longitude and a latitude, in degrees.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Position([f64; 2]);

#[derive(Debug)]
pub(crate) struct Circle {
    center: Position,
    radius_m: f64,
}

impl Position {
    /// Reads the two numbers, with a comma or a space between them.
    pub(crate) fn parse(text: &[u8]) -> Option<Position> {
        let text = text.trim_ascii();
        let middle =
            text.iter().position(|byte| *byte == b',').or_else(|| text.iter().position(|byte| *byte == b' '))?;
        Position::of(&text[..middle], &text[middle + 1..])
    }

    pub(crate) fn latitude(self) -> f64 {
        self.0[1]
    }

    fn of(longitude: &[u8], latitude: &[u8]) -> Option<Position> {
        let longitude = parse_number(longitude).filter(|degrees| degrees.abs() <= LONGITUDE_MAX)?;
        let latitude = parse_number(latitude).filter(|degrees| degrees.abs() <= LATITUDE_MAX)?;
        Some(Position([longitude, latitude]))
    }
}

impl Circle {
    pub(crate) fn parse([longitude, latitude, radius, unit]: [&[u8]; 4]) -> Result<Circle> {
        let center = Position::of(longitude, latitude).ok_or_else(|| mistake("Invalid GeoFilter lat/lon"))?;
        let radius = parse_number(radius).filter(|radius| *radius > 0.0);
        let radius = radius.ok_or_else(|| mistake("Invalid GeoFilter radius"))?;
        let unit_m = earth::unit_m(unit).ok_or_else(|| mistake("Invalid GeoFilter unit"))?;
        Ok(Circle { center, radius_m: radius * unit_m })
    }

    /// A southern and a northern latitude, between which are all of its positions.
    pub(crate) fn latitudes(&self) -> [f64; 2] {
        /// Far more than the rounding errors of a distance, even for opposite points.
        const MARGIN_DEGREES: f64 = 1e-4;
        let degrees = self.radius_m / earth::distance_along_meridian_m(0.0, 1.0) + MARGIN_DEGREES;
        [self.center.latitude() - degrees, self.center.latitude() + degrees]
    }

    pub(crate) fn contains(&self, position: Position) -> bool {
        earth::distance_m(self.center.0, position.0) <= self.radius_m
    }
}
