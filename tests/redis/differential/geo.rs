//! Geo commands.
//!
//! No two members of a searched key are at the same place, because their order could differ.

use fastrand::Rng;

use super::requests::Requests;
use super::ways::four_ways;
use super::{Pair, run_family};
use crate::cluster::resp::{Request, several, words};

pub(crate) const FORMS: &[&str] = &[
    "GEOADD gk ?NX|XX ?CH spot place spot place ?spot=place",
    "GEOADD gk spot place spot place spot place spot place",
    "GEOADD gk 180=85.05112878=corner|-180=0=west|181=0=place|0=-85.06=place",
    "GEOPOS|GEOHASH gk ?place ?place ?corner",
    "GEODIST gk place place ?M|KM|FT|MI",
    "GEOSEARCH gk FROMMEMBER=place|FROMLONLAT=spot BYRADIUS=reach=KM|BYBOX=reach=reach=MI ?ASC|DESC \
     ?COUNT=3|COUNT=2=ANY ?WITHCOORD ?WITHDIST ?WITHHASH",
    "GEOSEARCH gk ?FROMMEMBER=place ?FROMLONLAT=spot ?BYRADIUS=reach=M ?BYBOX=reach=reach=FT ASC ?ANY ?STOREDIST",
    "GEOSEARCHSTORE found|text2 gk FROMMEMBER=place|FROMLONLAT=spot BYRADIUS=reach=KM|BYBOX=reach=reach=KM ?DESC \
     ?COUNT=2 ?STOREDIST",
    "GEORADIUS|GEORADIUS_RO gk spot reach KM|MI ?WITHDIST ?COUNT=4 ?DESC ?STORE=found|STOREDIST=found",
    "GEORADIUSBYMEMBER|GEORADIUSBYMEMBER_RO gk place reach KM ?ASC ?STORE=store|WITHHASH ?STOREDIST=found",
    "SET text2 word PXAT 4150000000000",
];

/// The words that a part of a form stands for.
pub(super) fn expand(rng: &mut Rng, word: &str) -> Option<Vec<Vec<u8>>> {
    Some(match word {
        "gk" => words(["g1", "g1", "g1", "g1", "g2", "g2", "absent", "text"][rng.usize(..8)]),
        "place" => words(&format!("p{}", rng.u32(..8))),
        "spot" => words(&spot(rng)),
        "reach" => words(&reach(rng)),
        _ => return None,
    })
}

/// Longitude and latitude: anywhere, or near a city, the poles, the date line or the origin.
fn spot(rng: &mut Rng) -> String {
    let around = [(13.4, 52.5), (-70.0, -83.0), (20.0, 84.0), (179.5, 67.0), (-179.5, 67.0), (0.0, 0.0)];
    let (longitude, latitude): (f64, f64) = around[rng.usize(..around.len())];
    let spread = [0.001, 0.1, 2.0, 60.0, 360.0][rng.usize(..5)];
    let mut near = |center: f64, max: f64| loop {
        let degrees = center + spread * (rng.f64() - 0.5);
        if degrees.abs() < max {
            return degrees;
        }
    };
    format!("{} {}", near(longitude, 180.0), near(latitude, 85.05))
}

fn reach(rng: &mut Rng) -> String {
    if rng.u32(..20) == 0 { "0".to_owned() } else { format!("{:.3}", 10f64.powf(rng.f64() * 6.5 - 1.8)) }
}

#[test]
fn random_geo_requests_get_the_replies_of_redis() {
    run_family(FORMS);
}

#[test]
fn every_geo_command_is_the_same_in_four_ways() {
    let places = (0..8).map(|n| format!("{n}.5 5{n} p{n}")).collect::<Vec<_>>().join(" ");
    let start = several(&format!("SELECT 0; MULTI; FLUSHALL; SET text word; GEOADD g1 {places}; COPY g1 g2; EXEC"));
    four_ways(FORMS, Requests::with_forms(1, FORMS), &start, &start);
}

/// Unsorted replies show which cells a search has looked at, and in which order.
#[test]
fn searches_in_a_large_set_find_what_redis_finds() {
    let (mut pair, mut rng) = (Pair::start(), Rng::with_seed(1));
    let places: Vec<String> = (0..1500).map(|n| format!("{} p{n}", spot(&mut rng))).collect();
    pair.compare(&[words(&format!("GEOADD g {}", places.join(" ")))]);
    let mut search = || {
        let [radius, width, height] = [(); 3].map(|()| reach(&mut rng));
        let shape = if rng.bool() { format!("BYRADIUS {radius}") } else { format!("BYBOX {width} {height}") };
        words(&format!("GEOSEARCH g FROMLONLAT {} {shape} KM WITHDIST", spot(&mut rng)))
    };
    for _ in 0..15 {
        pair.compare(&(0..20).map(|_| search()).collect::<Vec<Request>>());
    }
    pair.compare(&[words("GEOSEARCH g FROMMEMBER p1 BYRADIUS 5e-324 FT")]);
    pair.compare(&several("ZADD odd 0 a 1.5 b 1e15 c; GEOPOS odd a b c; GEOHASH odd a b c; GEODIST odd a c"));
}

#[test]
fn a_search_needs_the_permission_for_its_destination() {
    let mut pair = Pair::start();
    pair.compare(&several(
        "GEOADD mine 1 1 a; ACL SETUSER ada on nopass ~mine* +@geo; AUTH ada any; \
         GEORADIUS mine 1 1 9 KM STORE mine2; GEORADIUS mine 1 1 9 KM STORE other; \
         GEORADIUSBYMEMBER mine a 9 KM STOREDIST other; GEOSEARCHSTORE other mine FROMMEMBER a BYRADIUS 1 M",
    ));
    let twice = pair.kv.ask("GEORADIUS mine 1 1 9 KM STORE mine2 STORE other");
    assert!(format!("{twice:?}").starts_with("-NOPERM"), "{twice:?}");
}
