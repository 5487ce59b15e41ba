//! A small S3 server in memory, on loopback. A rule can make it misbehave as real servers do.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::ops::Bound;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use rustls::{ServerConfig, ServerConnection, StreamOwned};

/// Keys in one page of a listing.
const PAGE_KEYS: usize = 1000;
/// The step and the pause of a slow transfer: 1 Mbit/s.
const SLOW: (usize, Duration) = (6250, Duration::from_millis(50));

/// The bucket `archive`.
pub(super) struct Bucket {
    port: u16,
    scheme: &'static str,
    state: Arc<Mutex<State>>,
}

type Rule = Box<dyn FnMut(&Request) -> Option<Fault> + Send>;

#[derive(Default)]
pub(super) struct State {
    pub(super) objects: BTreeMap<String, Vec<u8>>,
    pub(super) requests: Vec<Request>,
    /// The id of the version that a PUT returns.
    pub(super) version_id: Option<&'static str>,
    /// Whether a deletion reports a delete marker.
    pub(super) is_versioned: bool,
    rule: Option<Rule>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Request {
    pub(super) method: String,
    /// Empty for a request to the bucket itself.
    pub(super) key: String,
    pub(super) query: BTreeMap<String, String>,
    /// With names in lower case.
    pub(super) headers: BTreeMap<String, String>,
}

/// What the server does instead of a plain answer.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    /// An HTTP status and an error code of S3.
    Refuse(u16, &'static str),
    /// Never answers.
    Hang,
    /// Closes the connection after this many bytes of the answer's body.
    Cut(usize),
    /// Sends this many bytes of the answer's body, and then nothing.
    Stall(usize),
    /// Moves both bodies in small steps, with pauses.
    Slow,
}

impl Bucket {
    pub(super) fn start() -> Bucket {
        Bucket::start_with(None)
    }

    pub(super) fn start_with(tls: Option<Arc<ServerConfig>>) -> Bucket {
        let scheme = if tls.is_some() { "https" } else { "http" };
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let (port, state) = (listener.local_addr().expect("bound").port(), Arc::<Mutex<State>>::default());
        let shared = Arc::downgrade(&state);
        thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let Some(state) = shared.upgrade() else { return };
                let tls = tls.clone().map(|tls| ServerConnection::new(tls).expect("a valid configuration"));
                thread::spawn(move || match tls {
                    Some(tls) => serve(StreamOwned::new(tls, stream), &state),
                    None => serve(stream, &state),
                });
            }
        });
        Bucket { port, scheme, state }
    }

    /// The endpoint and dummy credentials.
    pub(super) fn variables(&self) -> Vec<(String, String)> {
        let endpoint = format!("{}://127.0.0.1:{}", self.scheme, self.port);
        let variables = [("AWS_ENDPOINT_URL", &*endpoint), ("AWS_ACCESS_KEY_ID", "k"), ("AWS_SECRET_ACCESS_KEY", "s")];
        variables.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec()
    }

    pub(super) fn set_rule(&self, rule: impl FnMut(&Request) -> Option<Fault> + Send + 'static) {
        self.state().rule = Some(Box::new(rule));
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl Drop for Bucket {
    fn drop(&mut self) {
        self.state = Arc::default();
        // Wakes the thread that accepts, so that it can end.
        let _ = TcpStream::connect(("127.0.0.1", self.port));
    }
}

/// Answers one request.
fn serve(stream: impl Read + Write, state: &Mutex<State>) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    let request = read_head(&mut stream)?;
    let fault = {
        let mut state = state.lock();
        state.requests.push(request.clone());
        state.rule.as_mut().and_then(|rule| rule(&request))
    };
    let mut body = vec![0; request.headers.get("content-length").map_or(0, |bytes| bytes.parse().expect("a number"))];
    let (step, pause) = if matches!(fault, Some(Fault::Slow)) { SLOW } else { (usize::MAX, Duration::ZERO) };
    for chunk in body.chunks_mut(step) {
        stream.read_exact(chunk)?;
        thread::sleep(pause);
    }
    let (status, headers, body) = match fault {
        Some(Fault::Refuse(status, code)) => refusal(status, code),
        Some(Fault::Hang) => return io::copy(&mut stream, &mut io::sink()).map(drop),
        _ => state.lock().answer(&request, body),
    };
    let out = stream.get_mut();
    let head = format!("HTTP/1.1 {status} -\r\nContent-Length: {}\r\nETag: \"1\"\r\n{headers}", body.len());
    out.write_all(format!("{head}Connection: close\r\n\r\n").as_bytes())?;
    let sent = match fault {
        _ if request.method == "HEAD" => 0,
        Some(Fault::Cut(bytes) | Fault::Stall(bytes)) => bytes.min(body.len()),
        _ => body.len(),
    };
    for chunk in body[..sent].chunks(step) {
        out.write_all(chunk)?;
        thread::sleep(pause);
    }
    out.flush()?;
    if matches!(fault, Some(Fault::Stall(_))) {
        io::copy(&mut stream, &mut io::sink())?;
    }
    Ok(())
}

fn read_head(stream: &mut impl BufRead) -> io::Result<Request> {
    let mut lines = stream.lines();
    let first = lines.next().ok_or(io::ErrorKind::UnexpectedEof)??;
    let mut words = first.split(' ');
    let (method, target) = words.next().zip(words.next()).ok_or(io::ErrorKind::InvalidData)?;
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let pairs = query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    let mut request = Request {
        method: method.to_owned(),
        key: decode(path.strip_prefix("/archive/").unwrap_or("")),
        query: pairs.map(|(name, value)| (name.to_owned(), decode(&value.replace('+', " ")))).collect(),
        headers: BTreeMap::new(),
    };
    while let Some((name, value)) = lines.next().transpose()?.unwrap_or_default().split_once(':') {
        request.headers.insert(name.to_ascii_lowercase(), value.trim().to_owned());
    }
    Ok(request)
}

/// Removes percent-encoding.
fn decode(text: &str) -> String {
    let mut parts = text.split('%');
    let mut bytes = parts.next().unwrap_or("").as_bytes().to_vec();
    for part in parts {
        bytes.push(u8::from_str_radix(&part[..2], 16).expect("two digits"));
        bytes.extend(part[2..].bytes());
    }
    String::from_utf8(bytes).expect("UTF-8")
}

/// Status, additional header lines and body.
type Answer = (u16, String, Vec<u8>);

fn refusal(status: u16, code: &str) -> Answer {
    (status, String::new(), format!("<Error><Code>{code}</Code><Message>refused</Message></Error>").into())
}

fn success(body: impl Into<Vec<u8>>) -> Answer {
    (200, String::new(), body.into())
}

impl State {
    fn answer(&mut self, request: &Request, body: Vec<u8>) -> Answer {
        match (&*request.method, self.objects.get(&request.key)) {
            ("GET", _) if request.key.is_empty() => success(self.list(&request.query)),
            ("GET" | "HEAD", None) => refusal(404, "NoSuchKey"),
            ("GET" | "HEAD", Some(object)) => {
                let range =
                    request.headers.get("range").and_then(|range| range.strip_prefix("bytes=")?.split_once('-'));
                let Some((first, _)) = range else { return success(&object[..]) };
                let header = format!("Content-Range: bytes {first}-{}/{}\r\n", object.len() - 1, object.len());
                (206, header, object[first.parse().expect("a number")..].to_vec())
            }
            ("PUT", Some(_)) if request.headers.contains_key("if-none-match") => refusal(412, "PreconditionFailed"),
            ("PUT", _) => {
                self.objects.insert(request.key.clone(), body);
                (200, self.version_id.map(|id| format!("x-amz-version-id: {id}\r\n")).unwrap_or_default(), Vec::new())
            }
            ("DELETE", _) => {
                self.objects.remove(&request.key);
                (200, if self.is_versioned { "x-amz-delete-marker: true\r\n" } else { "" }.to_owned(), Vec::new())
            }
            _ => {
                let marker = if self.is_versioned { "<DeleteMarker>true</DeleteMarker>" } else { "" };
                let body = String::from_utf8(body).expect("XML");
                let keys = body.split("<Key>").skip(1).filter_map(|rest| Some(rest.split_once("</Key>")?.0));
                let keys = keys.inspect(|key| drop(self.objects.remove(*key)));
                let deleted: String = keys.map(|key| format!("<Deleted><Key>{key}</Key>{marker}</Deleted>")).collect();
                success(format!("<DeleteResult>{deleted}</DeleteResult>"))
            }
        }
    }

    fn list(&self, query: &BTreeMap<String, String>) -> String {
        let prefix = query.get("prefix").map_or("", String::as_str);
        let after = query.get("continuation-token").or(query.get("start-after")).map_or("", String::as_str);
        let keys = self.objects.range::<str, _>((Bound::Excluded(after), Bound::Unbounded)).map(|(key, _)| key);
        let (mut items, mut folders, mut end) = (Vec::new(), BTreeSet::new(), String::new());
        for key in keys.filter(|key| key.starts_with(prefix)) {
            match key[prefix.len()..].split_once('/').filter(|_| query.contains_key("delimiter")) {
                Some((folder, _)) if !folders.insert(folder) => {}
                Some((folder, _)) => items.push(format!("<CommonPrefixes><Prefix>{prefix}{folder}/</Prefix></CommonPrefixes>")),
                None => items.push(format!(
                    "<Contents><Key>{key}</Key><Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
                )),
            }
            if items.len() - folders.len() == PAGE_KEYS {
                end = format!("<NextContinuationToken>{key}</NextContinuationToken>");
                break;
            }
        }
        items.sort();
        format!("<ListBucketResult>{}{end}</ListBucketResult>", items.concat())
    }
}
