//! The channels and patterns that a connection has subscribed to.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::resp::Frame;

/// The channels and patterns that a connection has subscribed to.
#[derive(Debug, Default)]
pub(crate) struct Subscriptions {
    pub(crate) names: BTreeSet<(Kind, Bytes)>,
    pub(crate) bytes: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Channel,
    Pattern,
}

impl Subscriptions {
    pub(crate) fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    pub(crate) fn count(&self, kind: Kind) -> usize {
        self.names.iter().filter(|(other, _)| *other == kind).count()
    }

    pub(crate) fn add(&mut self, kind: Kind, name: &Bytes) {
        if self.names.insert((kind, Bytes::copy_from_slice(name))) {
            self.bytes += name.len();
        }
    }

    pub(crate) fn remove(&mut self, kind: Kind, name: &Bytes) {
        if self.names.remove(&(kind, name.clone())) {
            self.bytes -= name.len();
        }
    }

    /// The reply to one name, with the number of all subscriptions that are left.
    pub(crate) fn told(&self, what: &'static str, name: Option<&Bytes>) -> Frame {
        let name = name.map_or(Frame::Null, |name| Frame::Bulk(name.clone()));
        Frame::Push(vec![Frame::text(what), name, Frame::count(self.names.len())])
    }
}
