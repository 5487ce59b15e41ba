//! Free ports on loopback. They are below the kernel's range for outgoing connections, so that none
//! of those takes a port while its node is down.
//!
//! Several test programs run at once. Each claims a block of TCP ports before it hands them out, by
//! holding the UDP port with the block's first number until it exits.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::{TcpListener, UdpSocket};
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::loopback;

const BLOCK_PORTS_COUNT: u16 = 200;
/// The distance between the client port and the peer port of a node of `kv-node cluster`
/// or `kv-node init`.
pub const PEER_PORT_OFFSET: u16 = 100;
/// The distance between the client port and the HTTP port of a node of `kv-node init`.
pub const HTTP_PORT_OFFSET: u16 = 200;

/// A free port, different for each caller.
pub fn free_port() -> u16 {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    candidates(10_000..20_000, 1, &NEXT).find(|port| is_available(*port)).expect("a free port")
}

/// A free client port for `kv-node init`, such that the ports that it derives are free, too.
pub fn free_init_port() -> u16 {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    // Only the first ports of a pair of blocks are handed out, so none is another's derived port.
    candidates(20_000..26_000, 1, &NEXT)
        .filter(|port| port % (2 * BLOCK_PORTS_COUNT) < PEER_PORT_OFFSET)
        .find(|port| [0, PEER_PORT_OFFSET, HTTP_PORT_OFFSET].iter().all(|offset| is_available(port + offset)))
        .expect("free ports for a node")
}

/// The first of three free ports, such that the ports 100 higher are free, too, as `kv-node
/// cluster` needs them.
pub fn free_port_block() -> u16 {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    candidates(26_000..32_000, 4, &NEXT)
        .filter(|first| first % BLOCK_PORTS_COUNT < PEER_PORT_OFFSET)
        .find(|first| (*first..first + 3).all(|port| is_available(port) && is_available(port + PEER_PORT_OFFSET)))
        .expect("a block of free ports")
}

/// The first of sixteen free ports, for those of the shards at a proxy.
pub fn free_shard_ports() -> u16 {
    const COUNT: u16 = 16;
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    candidates(6400..9600, COUNT.into(), &NEXT)
        .find(|first| (*first..first + COUNT).all(is_available))
        .expect("a row of free ports")
}

/// Goes once around the range, from where the last caller has stopped.
fn candidates(range: Range<u16>, step: usize, next: &AtomicUsize) -> impl Iterator<Item = u16> {
    // The nodes of a test program that was killed may still dial its ports, so begin elsewhere.
    let offset = std::process::id() as usize * usize::from(BLOCK_PORTS_COUNT);
    let count = range.len();
    (0..count / step).map(move |_| range.start + ((offset + next.fetch_add(step, Ordering::Relaxed)) % count) as u16)
}

/// Whether this process has or gets the port's block, and nothing listens on the port.
fn is_available(port: u16) -> bool {
    static CLAIMS: Mutex<BTreeMap<u16, UdpSocket>> = Mutex::new(BTreeMap::new());

    let block = port - port % BLOCK_PORTS_COUNT;
    if let Entry::Vacant(entry) = CLAIMS.lock().expect("no holder panics").entry(block) {
        let Ok(claim) = UdpSocket::bind(loopback(block)) else { return false };
        entry.insert(claim);
    }
    TcpListener::bind(loopback(port)).is_ok()
}
