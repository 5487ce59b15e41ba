//! Collects the keys that the keyspace notifications of Redis name.

use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::thread::JoinHandle;

use bytes::Bytes;
use kv_node_resp::Frame;
use parking_lot::Mutex;

use super::error::Error;
use super::load::Keys;
use super::shards::Primary;
use super::source::{Source, call_if_offered};
use crate::cli::print_error;
use crate::cli::remote::client::Client;

/// What `A` stands for, without the classes of modules.
const CLASSES: &str = "g$lshzxet";

/// Each subscription has a thread, because Redis disconnects a subscriber that falls behind.
#[derive(Default)]
pub(super) struct Notices {
    heard: Arc<Mutex<Heard>>,
    sockets: Vec<TcpStream>,
    threads: Vec<JoinHandle<()>>,
}

#[derive(Default)]
struct Heard {
    keys: Keys,
    /// Without expiry, which needs no client.
    writes_count: u64,
    /// Why a subscription has ended.
    loss: Option<String>,
}

impl Notices {
    /// `None`, with a warning, if a server sends no notifications or only some.
    pub(super) fn subscribe(source: &Source, primaries: &[Primary]) -> Result<Option<Notices>, Error> {
        let mut notices = Notices::default();
        for primary in primaries {
            let mut client = source.connect(&primary.server)?;
            let address = &primary.server.address;
            let setting = match call_if_offered(&mut client, &["CONFIG", "GET", "notify-keyspace-events"])? {
                Some(Frame::Array(stored)) => stored.into_iter().nth(1),
                _ => None,
            };
            match setting {
                Some(Frame::Bulk(classes)) if !are_all(&String::from_utf8_lossy(&classes)) => {
                    print_error(format_args!("to follow changes, set notify-keyspace-events of {address} to EA"));
                    return Ok(None);
                }
                Some(_) => {}
                None => print_error(format_args!(
                    "{address} hides its notify-keyspace-events: changes are followed only if that is EA"
                )),
            }
            if call_if_offered(&mut client, &["PSUBSCRIBE", "__key*@*__:*"])?.is_none() {
                print_error(format_args!("{address} refuses PSUBSCRIBE, so changes cannot be followed"));
                return Ok(None);
            }
            let socket = client.socket().set_read_timeout(None).and_then(|()| client.socket().try_clone());
            notices.sockets.push(socket.map_err(Error::fatal)?);
            let heard = Arc::clone(&notices.heard);
            notices.threads.push(std::thread::spawn(move || listen(client, &heard)));
        }
        Ok(Some(notices))
    }

    /// The keys since the last call. Fails if some may have been missed.
    pub(super) fn take(&self) -> Result<Keys, Error> {
        let heard = &mut *self.heard.lock();
        match &heard.loss {
            Some(cause) => Err(Error::Temporary(cause.clone())),
            None if self.threads.iter().any(JoinHandle::is_finished) => {
                Err(Error::Temporary("the reader of notifications has panicked".to_owned()))
            }
            None => Ok(std::mem::take(&mut heard.keys)),
        }
    }

    pub(super) fn writes_count(&self) -> u64 {
        self.heard.lock().writes_count
    }
}

impl Drop for Notices {
    fn drop(&mut self) {
        // That ends the threads.
        self.sockets.iter().for_each(|socket| drop(socket.shutdown(Shutdown::Both)));
    }
}

fn are_all(classes: &str) -> bool {
    classes.contains(['K', 'E']) && (classes.contains('A') || CLASSES.chars().all(|class| classes.contains(class)))
}

fn listen(mut client: Client, heard: &Mutex<Heard>) {
    loop {
        match client.receive().map(|message| read(&message)) {
            Ok(Some((database, key, event))) if event != "keymiss" => {
                let heard = &mut *heard.lock();
                heard.writes_count += u64::from(!event.ends_with(b"expired"));
                heard.keys.insert((database, key));
            }
            Ok(_) => {}
            Err(error) => return heard.lock().loss = Some(format!("notifications of {error}")),
        }
    }
}

/// The database, key and event of a message.
fn read(message: &Frame) -> Option<(u64, Bytes, Bytes)> {
    let Frame::Array(items) = message else { return None };
    let [_, _, Frame::Bulk(channel), Frame::Bulk(payload)] = &items[..] else { return None };
    let end = channel.windows(3).position(|window| window == b"__:")?;
    let (kind, database) = str::from_utf8(&channel[..end]).ok()?.split_once('@')?;
    let database = database.parse().ok()?;
    let name = channel.slice(end + 3..);
    match kind {
        "__keyspace" => Some((database, name, payload.clone())),
        "__keyevent" => Some((database, payload.clone(), name)),
        _ => None,
    }
}
