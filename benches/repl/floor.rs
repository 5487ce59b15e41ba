//! Lower bounds for the latency of a durable write on three nodes: a sync of the disk while two
//! others sync, too, plus a message and its reply. And the latency if three threads do only that.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Barrier;
use std::thread;
use std::time::{Duration, Instant};

/// What the log writes for a short entry: each write begins on a new page.
const PAGE: [u8; 4096] = [7; 4096];
/// Bytes of a message.
const MESSAGE_BYTES: usize = 200;
const FILE_PAGES: u64 = 1024;
/// How many messages the slower follower may be behind. A full socket would drop further ones.
const UNANSWERED_COUNT_MAX: usize = 32;

/// A file that was written completely. Otherwise a sync would also have to write that its blocks
/// are now in use.
fn log_file(dir: &Path, nth: usize) -> io::Result<File> {
    let file = File::create(dir.join(format!("floor-{nth}")))?;
    (0..FILE_PAGES).try_for_each(|page| file.write_all_at(&PAGE, page * PAGE.len() as u64))?;
    file.sync_all()?;
    Ok(file)
}

fn write_and_sync(file: &File, number: u64) -> io::Result<()> {
    file.write_all_at(&PAGE, number % FILE_PAGES * PAGE.len() as u64)?;
    file.sync_data()
}

/// The latencies of `count` writes if one thread sends each to two others, all three write and sync
/// it, and the first reply is enough. The threads keep no log, and check and apply nothing.
pub(crate) fn bare_writes(dir: &Path, count: u64) -> io::Result<Vec<Duration>> {
    let (leader, mut message) = (UdpSocket::bind("127.0.0.1:0")?, [0; MESSAGE_BYTES]);
    let file = log_file(dir, 0)?;
    let mut followers = Vec::new();
    for nth in [1, 2] {
        let (socket, file, mut message) = (UdpSocket::bind("127.0.0.1:0")?, log_file(dir, nth)?, [0; MESSAGE_BYTES]);
        socket.connect(leader.local_addr()?)?;
        let address = socket.local_addr()?;
        let follow = move || -> io::Result<()> {
            for number in 0..count {
                socket.recv(&mut message)?;
                write_and_sync(&file, number)?;
                socket.send(&message)?;
            }
            Ok(())
        };
        followers.push((address, thread::spawn(follow)));
    }
    let mut unanswered_count = 0;
    let mut one = |number: u64| {
        while unanswered_count > UNANSWERED_COUNT_MAX {
            leader.recv(&mut message)?;
            unanswered_count -= 1;
        }
        unanswered_count += followers.len();

        let begun = Instant::now();
        message[..8].copy_from_slice(&number.to_le_bytes());
        followers.iter().try_for_each(|(address, _)| leader.send_to(&message, address).map(drop))?;
        write_and_sync(&file, number)?;
        // Skips the second reply to an earlier write.
        loop {
            leader.recv(&mut message)?;
            unanswered_count -= 1;
            if message[..8] == number.to_le_bytes() {
                return Ok(begun.elapsed());
            }
        }
    };
    let took = (0..count).map(&mut one).collect();
    followers.into_iter().try_for_each(|(_, thread)| thread.join().expect("nothing panics"))?;
    took
}

/// The latencies of `count` syncs while three files on the disk are written and synced at the same
/// time.
pub(crate) fn syncs(dir: &Path, count: u64) -> io::Result<Vec<Duration>> {
    let all_write = Barrier::new(3);
    let sync = |nth: usize| -> io::Result<Vec<Duration>> {
        let file = log_file(dir, nth)?;
        let one = |number: u64| {
            all_write.wait();
            let begun = Instant::now();
            write_and_sync(&file, number)?;
            Ok(begun.elapsed())
        };
        (0..count).map(one).collect()
    };
    thread::scope(|scope| {
        let threads = [0, 1, 2].map(|nth| scope.spawn(move || sync(nth)));
        let synced = threads.map(|thread| thread.join().expect("nothing panics"));
        Ok(synced.into_iter().collect::<io::Result<Vec<_>>>()?.concat())
    })
}

/// The latencies of `count` messages and their replies over TCP on loopback.
pub(crate) fn round_trips(count: u64) -> io::Result<Vec<Duration>> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let mut near = TcpStream::connect(listener.local_addr()?)?;
    let (mut far, _) = listener.accept()?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    let echo = thread::spawn(move || {
        let mut message = [0; MESSAGE_BYTES];
        while far.read_exact(&mut message).is_ok() && far.write_all(&message).is_ok() {}
    });
    let mut message = [7; MESSAGE_BYTES];
    let mut one = |_| {
        let begun = Instant::now();
        near.write_all(&message)?;
        near.read_exact(&mut message)?;
        Ok(begun.elapsed())
    };
    let took = (0..count).map(&mut one).collect();
    drop(near);
    echo.join().expect("nothing panics");
    took
}
