//! Tests of whole clusters, as one program: most of them wait for something, so it helps that they
//! overlap.

#[path = "support/cluster/mod.rs"]
mod cluster;
mod data;
mod guarantees;
mod operations;
mod redis;
mod releases;
mod shards;
