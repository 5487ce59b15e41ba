//! The probes and the metrics of a proxy: `/livez`, `/readyz` and `/metrics`.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::Proxy;

/// Most connections at a time. Further ones wait until one of these ends.
const CONNECTIONS_COUNT_MAX: usize = 32;
/// Most bytes of the head of a request.
const HEAD_BYTES_MAX: usize = 16 << 10;
/// A connection has one request, and this much time for it.
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(5);
/// The pause after an accept that has failed, for example for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

pub(crate) async fn run(listener: TcpListener, proxy: Arc<Proxy>) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if connections.len() < CONNECTIONS_COUNT_MAX => match accepted {
                Ok((stream, client)) => drop(connections.spawn(converse(stream, client, Arc::clone(&proxy)))),
                Err(_) => sleep(ACCEPT_PAUSE).await,
            },
            Some(_) = connections.join_next() => {}
        }
    }
}

async fn converse(stream: TcpStream, client: SocketAddr, proxy: Arc<Proxy>) {
    let service = service_fn(async |request| Ok::<_, Infallible>(answer(&proxy, client, request).await));
    let mut http = http1::Builder::new();
    http.keep_alive(false).max_buf_size(HEAD_BYTES_MAX);
    // The client may be gone; ignore the error.
    let _ = timeout(CONNECTION_TIME_MAX, http.serve_connection(TokioIo::new(stream), service)).await;
}

async fn answer(proxy: &Proxy, client: SocketAddr, request: Request<Incoming>) -> Response<String> {
    let (status, text) = match request.uri().path() {
        _ if !matches!(*request.method(), Method::GET | Method::HEAD) => {
            (StatusCode::METHOD_NOT_ALLOWED, "only GET and HEAD are supported\n".to_owned())
        }
        "/livez" => (StatusCode::OK, "ok\n".to_owned()),
        "/readyz" => match proxy.problem().await {
            None => (StatusCode::OK, "ok\n".to_owned()),
            // The reason can name the nodes, and a proxy has no users that could log in.
            Some(problem) if client.ip().to_canonical().is_loopback() => {
                (StatusCode::SERVICE_UNAVAILABLE, problem + "\n")
            }
            Some(_) => (StatusCode::SERVICE_UNAVAILABLE, "not ready\n".to_owned()),
        },
        "/metrics" => {
            let is_ready = proxy.problem().await.is_none();
            (StatusCode::OK, proxy.metrics.page(is_ready, proxy.buffered_bytes()))
        }
        _ => (StatusCode::NOT_FOUND, "not found; the endpoints are /livez, /readyz and /metrics\n".to_owned()),
    };

    let mut response = Response::new(text);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8"));
    response
}
