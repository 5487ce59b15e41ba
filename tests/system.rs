//! Tests of whole clusters, as one program: most of them wait for something, so it helps that they
//! overlap.

mod archive;
mod backup;
mod clients;
mod cluster;
mod copies;
mod deploy;
mod differential;
mod embedded;
mod export;
mod failover;
mod hostile;
mod http;
mod import;
mod manual;
mod network;
mod one_server;
mod operator;
mod outages;
mod recover;
mod releases;
mod settings;
mod shards;
mod survival;
mod values;
