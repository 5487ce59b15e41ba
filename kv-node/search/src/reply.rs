//! The shapes of replies in RESP2 and RESP3.

use bytes::Bytes;
use kv_node_resp::{Frame, Protocol};

use crate::value::Value;

/// Properties with their names.
pub(crate) type Properties = Vec<(Bytes, Value)>;

/// One result. A row of an aggregation has only properties.
#[derive(Default)]
pub(crate) struct Found {
    pub(crate) key: Option<Bytes>,
    pub(crate) score: Option<f64>,
    pub(crate) sort_key: Option<Frame>,
    pub(crate) properties: Option<Properties>,
}

pub(crate) fn size_bytes(properties: &Properties) -> usize {
    properties.iter().map(|(name, value)| size_of::<Frame>() + name.len() + value.size_bytes()).sum()
}

impl Found {
    /// What it has, each part with its name in RESP3.
    fn into_parts(self) -> impl Iterator<Item = (&'static str, Frame)> {
        let properties = self.properties.map(|properties| {
            let present = properties.into_iter().filter(|(_, value)| !value.is_absent());
            Frame::Map(present.map(|(name, value)| (Frame::Bulk(name), value.to_frame())).collect())
        });
        let parts = [
            ("id", self.key.map(Frame::Bulk)),
            ("score", self.score.map(|score| Frame::Double(score.to_string().into()))),
            ("sortkey", self.sort_key),
            ("extra_attributes", properties),
        ];
        parts.into_iter().filter_map(|(name, part)| Some((name, part?)))
    }
}

pub(crate) fn results(total_count: usize, results: Vec<Found>, protocol: Protocol) -> Frame {
    if protocol == Protocol::Resp2 {
        let parts = results.into_iter().flat_map(Found::into_parts).map(|(_, part)| part);
        return Frame::Array([Frame::count(total_count)].into_iter().chain(parts).collect());
    }
    let none = || Frame::Array(Vec::new());
    let result = |found: Found| {
        let parts = found.into_parts().chain([("values", none())]);
        Frame::Map(parts.map(|(name, part)| (Frame::Simple(name.into()), part)).collect())
    };
    Frame::map([
        ("attributes", none()),
        ("format", Frame::Simple("STRING".into())),
        ("results", Frame::Array(results.into_iter().map(result).collect())),
        ("total_results", Frame::count(total_count)),
        ("warning", none()),
    ])
}
