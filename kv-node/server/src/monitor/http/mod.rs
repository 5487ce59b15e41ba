//! HTTP for operators: `/livez`, `/readyz` and `/metrics`, and a page that shows the cluster. It
//! only reads, so nothing that a web page sends can change the node.

mod disk;
mod metrics;
mod page;
mod text;
mod visitor;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use hyper::body::Incoming;
use hyper::header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE, HeaderValue, WWW_AUTHENTICATE};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use kv_node_util::gate::Gate;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, warn};

use self::disk::Disk;
use self::visitor::{Refusal, Visitor};
use crate::monitor::status::health::{Check, checks};
use crate::monitor::status::overview::ClusterOverview;
use crate::node::Node;
use crate::server::ACCEPT_PAUSE;
use crate::users::protection;

/// Most connections at a time. Further ones wait until one of these ends.
const CONNECTIONS_MAX: usize = 32;
/// Most requests that run or block at a time.
const THREADS_MAX: usize = 2;
/// Longest head of a request, in bytes.
const HEAD_BYTES_MAX: usize = 16 << 10;
/// How long a client may take to send the head of its next request.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(5);
/// How long a connection is used. So a client that does not read its answer keeps no place.
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(60);

const PLAIN: &str = "text/plain; charset=utf-8";
const JSON: &str = "application/json";
const PATHS: &str = "/, /cluster.json, /livez, /readyz and /metrics";
/// How long an overview of the cluster is used again. So many visitors cost the nodes no more than
/// one.
const OVERVIEW_AGE_MAX: Duration = Duration::from_secs(1);

/// What the answers are made from.
struct Source {
    node: Arc<Node>,
    disk: Disk,
    gate: Gate,
    /// The last overview of the cluster, and when it was made.
    overview: Mutex<Option<(Instant, String)>>,
}

/// Serves HTTP until it is dropped.
pub fn run(listener: TcpListener, node: Arc<Node>) -> BoxFuture<'static, ()> {
    Box::pin(accept_all(listener, node))
}

async fn accept_all(listener: TcpListener, node: Arc<Node>) {
    let source = Arc::new(Source {
        disk: Disk::new(node.about.dir.clone()),
        gate: Gate::new(THREADS_MAX),
        overview: Mutex::default(),
        node,
    });
    let mut connections = JoinSet::new();
    let mut has_failed = false;
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => accepted,
            // A panic is in the log. It must not end the node: the answer was only about it.
            Some(_) = connections.join_next() => continue,
        };
        match accepted {
            Ok((stream, client)) => {
                has_failed = false;
                connections.spawn(accept(stream, client, Arc::clone(&source)));
            }
            Err(error) => {
                if !has_failed {
                    warn!(%error, "cannot accept HTTP connections; retrying");
                    has_failed = true;
                }
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Serves one connection, which is encrypted if those of clients are.
async fn accept(stream: TcpStream, address: SocketAddr, source: Arc<Source>) {
    let tls = match &source.node.options.tls {
        Some(tls) if !tls.is_plain(&stream).await => tls,
        _ => return converse(stream, Visitor { address, has_certificate: false }, &source).await,
    };
    match tls.accept_monitor(stream).await {
        Ok(stream) => {
            let visitor = Visitor { address, has_certificate: stream.has_certificate() };
            converse(stream, visitor, &source).await;
        }
        Err(error) => debug!(%error, "refused an HTTP connection: TLS handshake failed"),
    }
}

/// Answers the requests of one connection.
async fn converse(stream: impl AsyncRead + AsyncWrite + Unpin, visitor: Visitor, source: &Source) {
    let service = service_fn(async |request: Request<Incoming>| {
        let answering = Box::pin(answer(source, visitor, &request));
        // The liveness check takes no lock, and must not wait behind requests that do.
        let is_liveness = request.uri().path() == "/livez";
        Ok::<_, Infallible>(if is_liveness { answering.await } else { source.gate.pass(answering).await })
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(REQUEST_TIME_MAX).max_buf_size(HEAD_BYTES_MAX);
    let mut connection = pin!(http.serve_connection(TokioIo::new(stream), service));
    let ended = match timeout(CONNECTION_TIME_MAX, connection.as_mut()).await {
        Ok(ended) => Ok(ended),
        Err(_) => {
            connection.as_mut().graceful_shutdown();
            timeout(REQUEST_TIME_MAX, connection).await
        }
    };
    if let Ok(Err(error)) = ended {
        debug!(%error, "an HTTP connection closed with an error");
    }
}

async fn answer(source: &Source, visitor: Visitor, request: &Request<Incoming>) -> Response<String> {
    let path = request.uri().path();
    if !matches!(path, "/" | "/cluster.json" | "/livez" | "/readyz" | "/metrics") {
        return response(StatusCode::NOT_FOUND, PLAIN, format!("{path} not found; the endpoints are {PATHS}\n"));
    }
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        let text = format!("{path} supports only GET and HEAD\n");
        let mut response = response(StatusCode::METHOD_NOT_ALLOWED, PLAIN, text);
        response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
        return response;
    }
    let words = request.uri().query().unwrap_or_default().split('&');
    let is_verbose = words.map(|word| word.split('=').next()).any(|name| name == Some("verbose"));
    let node = &*source.node;
    let permission = match path {
        // That it answers is the check. It must not depend on other nodes, on the disk or on
        // locks: a restart, which follows if this fails, would only make such trouble worse.
        "/livez" => return report("livez", &[Check { name: "process", problem: None }], is_verbose),
        "/readyz" => return readiness(node, visitor, request, is_verbose).await,
        // The page has no data. It asks for the password with which it then fetches them.
        "/" => visitor.admit(node).await,
        _ => visitor.authorize(node, request.headers()).await,
    };
    match (permission, path) {
        (Err(refusal), _) => refuse(refusal, request),
        (Ok(()), "/") => page::response(),
        (Ok(()), "/metrics") => response(StatusCode::OK, text::CONTENT_TYPE, metrics::page(source).await),
        (Ok(()), _) => response(StatusCode::OK, JSON, overview(source).await),
    }
}

fn refuse(refusal: Refusal, request: &Request<Incoming>) -> Response<String> {
    let path = request.uri().path();
    match refusal {
        Refusal::Certificate => {
            let text = format!("{path} requires a client certificate that the CA in --client-authority has signed\n");
            response(StatusCode::FORBIDDEN, PLAIN, text)
        }
        Refusal::ProtectedMode => response(StatusCode::FORBIDDEN, PLAIN, format!("{}\n", protection::REFUSAL)),
        Refusal::Login => {
            let text = format!("{path} requires authentication as a user with permission to run INFO\n");
            let mut response = response(StatusCode::UNAUTHORIZED, PLAIN, text);
            // The page asks for the password itself. The browser must not do so, too.
            if !request.headers().contains_key(page::MARK) {
                response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"kv-node\""));
            }
            response
        }
    }
}

/// Every client learns whether the node is ready. The reasons can name members and indexes, so they
/// are only for one that may run `INFO`.
async fn readiness(node: &Node, visitor: Visitor, request: &Request<Incoming>, is_verbose: bool) -> Response<String> {
    let checks = checks(node);
    let is_ready = checks.iter().all(|check| check.problem.is_none());
    let has_details = is_verbose || !is_ready;
    if has_details && visitor.authorize(node, request.headers()).await.is_ok() {
        report("readyz", &checks, is_verbose)
    } else if is_ready {
        response(StatusCode::OK, PLAIN, "ok\n".to_owned())
    } else {
        response(StatusCode::SERVICE_UNAVAILABLE, PLAIN, "not ready\n".to_owned())
    }
}

/// All nodes as JSON. Further requests wait while it is put together.
async fn overview(source: &Source) -> String {
    let mut last = source.overview.lock().await;
    if let Some((at, json)) = &*last
        && at.elapsed() < OVERVIEW_AGE_MAX
    {
        return json.clone();
    }
    let cluster = ClusterOverview::of(&source.node).await;
    let json = serde_json::to_string(&cluster).expect("numbers, texts, and maps with numbers as keys");
    *last = Some((Instant::now(), json.clone()));
    json
}

/// The outcome of some checks, in the form of the endpoints of Kubernetes.
fn report(name: &str, checks: &[Check], is_verbose: bool) -> Response<String> {
    let problems: Vec<&str> = checks.iter().filter_map(|check| check.problem.as_deref()).collect();
    let status = if problems.is_empty() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let text = if is_verbose {
        let line = |check: &Check| match &check.problem {
            None => format!("[+]{} ok\n", check.name),
            Some(problem) => format!("[-]{} failed: {problem}\n", check.name),
        };
        let outcome = if problems.is_empty() { "passed" } else { "failed" };
        checks.iter().map(line).chain([format!("{name} check {outcome}\n")]).collect()
    } else if problems.is_empty() {
        "ok\n".to_owned()
    } else {
        problems.join("\n") + "\n"
    };
    response(status, PLAIN, text)
}

fn response(status: StatusCode, content_type: &'static str, text: String) -> Response<String> {
    let mut response = Response::new(text);
    *response.status_mut() = status;
    let headers = [(CONTENT_TYPE, content_type), (CACHE_CONTROL, "no-store")];
    response.headers_mut().extend(headers.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_have_the_form_that_kubernetes_uses() {
        let good = || Check { name: "disk", problem: None };
        let bad = || Check { name: "leader", problem: Some("there is none".to_owned()) };
        for (checks, is_verbose, status, text) in [
            (vec![good()], false, 200, "ok\n"),
            (vec![good()], true, 200, "[+]disk ok\nreadyz check passed\n"),
            (vec![good(), bad()], false, 503, "there is none\n"),
            (vec![good(), bad()], true, 503, "[+]disk ok\n[-]leader failed: there is none\nreadyz check failed\n"),
        ] {
            let response = report("readyz", &checks, is_verbose);
            assert_eq!((response.status().as_u16(), response.body().as_str()), (status, text));
        }
    }
}
