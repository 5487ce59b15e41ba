//! The proxy in front of a scripted leader, on a paused clock.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::BytesMut;
use futures::future::{BoxFuture, join_all};
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, WriteHalf, duplex};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::frame::{ClientHello, Hello, MessageLimit, Output, Status, ToNode, ToProxy};
use crate::queue::BLOCK_BYTES;
use crate::relay::OPENING_COUNT_MAX;
use crate::{Arrival, Cause, Connected, Dialer, Options, Proxy};

const PIPE_BYTES: usize = 64 << 10;
const MIB: usize = 1 << 20;
/// The clock passes this time only when no task can go on.
const MOMENT: Duration = Duration::from_millis(10);

/// Answers discovery, and hands the links of clients to the test.
struct Leader(mpsc::UnboundedSender<LeaderEnd>);

/// The leader's end of a link, before it has answered the hello.
struct LeaderEnd {
    stream: DuplexStream,
    hello: ClientHello,
}

impl Dialer for Leader {
    fn dial<'a>(&'a self, _: &'a str, known: Option<SocketAddr>) -> BoxFuture<'a, io::Result<Connected>> {
        let endpoint = Some(SocketAddr::from(([192, 0, 2, 1], 7001)));
        let (near, mut stream) = duplex(PIPE_BYTES);
        let links = self.0.clone();
        tokio::spawn(async move {
            let mut request = Vec::new();
            stream.read_buf(&mut request).await.unwrap();
            let argument = request.splitn(5, |byte| *byte == b'\n').last().unwrap().strip_suffix(b"\r\n").unwrap();
            if let Hello::Client(hello) = Hello::decode(argument).unwrap() {
                assert_eq!(known, endpoint, "a link must not look the name up");
                return drop(links.send(LeaderEnd { stream, hello }));
            }

            let status = Status { term: 1, leads: true, cluster: "x".into(), ..Status::default() };
            while stream.write_all(&encoded(&ToProxy::Status(status.clone()))).await.is_ok() {
                sleep(Duration::from_secs(1)).await;
            }
        });
        Box::pin(async move { Ok(Connected { stream: Box::new(near), endpoint }) })
    }
}

fn encoded(frame: &ToProxy<'_>) -> BytesMut {
    let mut bytes = BytesMut::new();
    frame.encode(&mut bytes);
    bytes
}

/// An output frame, and so many bytes behind it.
fn output(bytes: usize, has_only_messages: bool) -> BytesMut {
    let mut frame = encoded(&ToProxy::Output(Output {
        following_bytes: bytes as u64,
        offset: 0,
        limit: u64::MAX,
        is_resumable: true,
        wants_acknowledgment: false,
        has_only_messages,
        token: b"token",
        changes: b"",
    }));
    frame.resize(frame.len() + bytes, b'x');
    frame
}

impl LeaderEnd {
    async fn attach(mut self) -> DuplexStream {
        if self.hello.resumes {
            self.stream.write_all(&encoded(&ToProxy::Ready)).await.unwrap();
        }
        self.stream.write_all(&[encoded(&ToProxy::Attached(1)), output(0, false)].concat()).await.unwrap();
        self.stream
    }
}

struct World {
    proxy: Arc<Proxy>,
    links: mpsc::UnboundedReceiver<LeaderEnd>,
    /// Any other panic of a relay fails the test.
    planted_panics_count: usize,
}

impl World {
    async fn start(buffer_bytes_max: usize) -> World {
        let (sender, links) = mpsc::unbounded_channel();
        let addresses = vec!["leader:7001".to_owned()];
        let pause_max = Duration::from_secs(30);
        let options =
            Options { addresses, pause_max, buffer_bytes_max, clients_count_max: 10_000, serves_shards: false };
        let proxy = Proxy::new(options, Leader(sender));
        tokio::spawn(Arc::clone(&proxy).run());
        proxy.await_cluster().await.unwrap();
        World { proxy, links, planted_panics_count: 0 }
    }

    fn connect(&self) -> DuplexStream {
        let (near, far) = duplex(PIPE_BYTES);
        tokio::spawn(Arc::clone(&self.proxy).serve(Box::new(far), Arrival::default()));
        near
    }

    async fn next_link(&mut self) -> LeaderEnd {
        timeout(Duration::from_secs(60), self.links.recv()).await.expect("the proxy opens a link").unwrap()
    }

    /// A client, and the leader's end of its link.
    async fn attached(&mut self) -> (DuplexStream, DuplexStream) {
        (self.connect(), self.next_link().await.attach().await)
    }

    fn closed_count(&self, cause: Cause) -> usize {
        let page = self.proxy.metrics.page(true, 0);
        let label = format!("{{cause=\"{}\"}} ", cause.name());
        page.lines().find_map(|line| line.split_once(&label)).unwrap().1.parse().unwrap()
    }
}

impl Drop for World {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            assert_eq!(self.closed_count(Cause::InternalError), self.planted_panics_count, "relays have panicked");
        }
    }
}

/// A client's socket that claims to take a byte more than it was given, which breaks an invariant.
struct Overcounting(WriteHalf<DuplexStream>);

impl AsyncWrite for Overcounting {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Poll::Ready(Ok(bytes.len() + 1))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}

/// Reads until nothing more comes.
async fn count_bytes(client: &mut DuplexStream) -> usize {
    let mut buffer = vec![0; PIPE_BYTES];
    let mut count = 0;
    while let Ok(Ok(bytes @ 1..)) = timeout(MOMENT, client.read(&mut buffer)).await {
        count += bytes;
    }
    count
}

/// Whether the proxy takes all of these bytes at once.
async fn is_taken(link: &mut DuplexStream, bytes: &[u8]) -> bool {
    matches!(timeout(MOMENT, link.write_all(bytes)).await, Ok(Ok(())))
}

#[tokio::test(start_paused = true)]
async fn the_wait_for_a_turn_does_not_count_against_an_attach() {
    let mut world = World::start(usize::MAX).await;
    let clients: Vec<_> = (0..3 * OPENING_COUNT_MAX).map(|_| world.connect()).collect();

    let mut attached = Vec::new();
    for _ in &clients {
        let link = world.next_link().await;
        assert_eq!(link.hello.attempt, 1);
        attached.push(tokio::spawn(async move {
            sleep(Duration::from_secs(6)).await;
            link.attach().await
        }));
    }
    for link in join_all(attached).await {
        link.expect("the proxy has waited for the answer");
    }
}

#[tokio::test(start_paused = true)]
async fn a_crowd_does_not_outwait_the_longest_pause_if_no_attach_succeeds() {
    let world = World::start(usize::MAX).await;
    let clients: Vec<_> = (0..10 * OPENING_COUNT_MAX).map(|_| world.connect()).collect();
    sleep(Duration::from_secs(41)).await;

    for mut client in clients {
        let mut reply = String::new();
        timeout(MOMENT, client.read_to_string(&mut reply)).await.expect("it is closed").unwrap();
        assert!(reply.starts_with("-CLUSTERDOWN"), "{reply}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_silence_before_a_close_leaves_out_the_time_in_which_the_proxy_does_not_read() {
    for (input_bytes, pause_ms) in [(BLOCK_BYTES, 0), (10, 700)] {
        let mut world = World::start(usize::MAX).await;
        let mut client = world.connect();
        let mut link = world.next_link().await.stream;
        link.write_all(&encoded(&ToProxy::Attached(1))).await.unwrap();
        sleep(MOMENT).await;

        client.write_all(&vec![0; input_bytes]).await.unwrap();
        if pause_ms > 0 {
            sleep(Duration::from_millis(pause_ms)).await;
        }
        client.shutdown().await.unwrap();
        // The proxy sends no input before the first token.
        sleep(Duration::from_secs(3)).await;
        link.write_all(&output(0, false)).await.unwrap();

        let mut sent = Vec::new();
        link.read_to_end(&mut sent).await.unwrap();
        let mut end = BytesMut::new();
        ToNode::End { silence_ms: pause_ms }.encode(&mut end);
        assert!(sent.ends_with(&end), "{:?}", &sent[sent.len() - end.len()..]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_leader_shows_in_the_readiness_and_its_error_reaches_a_new_client() {
    const REFUSAL: &str = "-ERR max number of clients reached\r\n";
    let mut world = World::start(usize::MAX).await;
    let proxy = Arc::clone(&world.proxy);
    assert_eq!(tokio::join!(proxy.problem(), async { world.next_link().await.attach().await }).0, None);
    sleep(Duration::from_secs(1)).await;

    let mut client = world.connect();
    let refuse = async {
        for _ in 0..2 {
            world.next_link().await.stream.write_all(REFUSAL.as_bytes()).await.unwrap();
        }
    };
    let (problem, ()) = tokio::join!(proxy.problem(), refuse);
    assert!(problem.is_some_and(|problem| problem.ends_with("max number of clients reached")));

    let mut reply = String::new();
    client.read_to_string(&mut reply).await.unwrap();
    assert_eq!(reply, REFUSAL);
}

#[tokio::test(start_paused = true)]
async fn large_replies_to_many_clients_stay_within_the_limit_and_all_arrive() {
    let mut world = World::start(8 * MIB).await;
    let reply = output(3 * MIB, false).freeze();
    let mut clients = Vec::new();
    for _ in 0..20 {
        let (client, mut link) = world.attached().await;
        let reply = reply.clone();
        clients.push((client, tokio::spawn(async move { link.write_all(&reply).await.map(|()| link) })));
    }

    sleep(Duration::from_secs(3)).await;
    let used_bytes = world.proxy.budget.used_bytes();
    assert!((6 * MIB..12 * MIB).contains(&used_bytes), "{used_bytes}");

    for (client, _) in &mut clients {
        assert_eq!(count_bytes(client).await, 3 * MIB);
    }
    sleep(Duration::from_secs(2)).await;
    assert_eq!(world.proxy.budget.used_bytes(), 0, "idle connections keep only small buffers");
}

#[tokio::test(start_paused = true)]
async fn a_reply_that_is_cut_short_is_withheld_whether_it_has_room_or_waits_for_it() {
    for earlier_bytes in [0, 3 * MIB] {
        let mut world = World::start(4 * MIB).await;
        let (mut client, mut link) = world.attached().await;
        assert!(is_taken(&mut link, &output(earlier_bytes, false)).await);
        assert!(is_taken(&mut link, &output(2 * MIB, false)[..PIPE_BYTES / 2]).await);
        sleep(MOMENT).await;
        drop(link);
        assert_eq!(count_bytes(&mut client).await, earlier_bytes);

        let next = world.next_link().await;
        assert!(next.hello.resumes);
        let mut link = next.attach().await;
        assert!(is_taken(&mut link, &output(7, false)).await);
        assert_eq!(count_bytes(&mut client).await, 7);
    }
}

#[tokio::test(start_paused = true)]
async fn messages_wait_in_the_proxy_but_leave_half_of_its_buffers() {
    let mut world = World::start(8 * MIB).await;
    let (_subscriber, mut link) = world.attached().await;
    let mut taken_count = 0;
    while taken_count < 100 && is_taken(&mut link, &output(MIB / 8, true)).await {
        taken_count += 1;
    }
    assert!((28..=33).contains(&taken_count), "{taken_count}");

    let (mut other, mut other_link) = world.attached().await;
    assert!(is_taken(&mut other_link, &output(3 * MIB, false)).await);
    sleep(Duration::from_secs(60)).await;
    assert_eq!(count_bytes(&mut other).await, 3 * MIB);
    assert_eq!(world.closed_count(Cause::SlowClient), 0);

    // A subscriber that keeps up can still resume in the middle of a frame.
    assert!(is_taken(&mut other_link, &output(MIB, true)[..MIB / 2]).await);
    drop(other_link);
    assert_eq!(count_bytes(&mut other).await, 0);
    assert!(world.next_link().await.hello.resumes);
}

#[tokio::test(start_paused = true)]
async fn a_subscriber_that_is_killed_and_reads_nothing_gives_its_memory_back() {
    let mut world = World::start(usize::MAX).await;
    let (_subscriber, mut link) = world.attached().await;
    assert!(is_taken(&mut link, &[output(MIB, true), encoded(&ToProxy::Close(""))].concat()).await);

    sleep(Duration::from_secs(1)).await;
    assert!(world.proxy.budget.used_bytes() > MIB / 2);
    sleep(Duration::from_secs(20)).await;
    assert_eq!(world.proxy.budget.used_bytes(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_subscriber_keeps_its_limit_and_replies_do_not_count_against_it() {
    let limit = MessageLimit { hard_bytes: 4 << 20, soft_bytes: 1 << 20, soft_s: 20 };
    for (bytes, are_messages, pause_s, is_closed) in [
        (5 * MIB, true, 0, true),
        (5 * MIB, false, 30, false),
        (2 * MIB, true, 10, false),
        (2 * MIB, true, 30, true),
        (MIB, true, 30, false),
    ] {
        let mut world = World::start(usize::MAX).await;
        let (_client, mut link) = world.attached().await;
        let frames = [encoded(&ToProxy::MessageLimit(limit)), output(bytes, are_messages)].concat();
        assert!(is_taken(&mut link, &frames).await);
        sleep(Duration::from_secs(pause_s) + MOMENT).await;
        assert_eq!(world.closed_count(Cause::SlowClient), usize::from(is_closed), "{bytes} {are_messages} {pause_s}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_broken_invariant_closes_only_its_client_and_without_a_resume() {
    let mut world = World::start(usize::MAX).await;
    world.planted_panics_count = 1;
    let (mut other, mut other_link) = world.attached().await;

    let (mut client, far) = duplex(PIPE_BYTES);
    let (reading, writing) = tokio::io::split(far);
    let socket = Box::new(tokio::io::join(reading, Overcounting(writing)));
    let relay = tokio::spawn(Arc::clone(&world.proxy).serve(socket, Arrival::default()));
    let mut link = world.next_link().await.attach().await;
    client.write_all(&[b'x'; BLOCK_BYTES]).await.unwrap();
    assert_eq!(count_bytes(&mut link).await / BLOCK_BYTES, 1, "a request is under way");
    assert!(world.proxy.buffered_bytes() > 0);

    assert!(is_taken(&mut link, &output(7, false)).await);
    assert_eq!(relay.await.unwrap().map(|closing| closing.cause), Some(Cause::InternalError));
    assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
    assert_eq!(link.read(&mut [0]).await.unwrap(), 0);
    assert_eq!(world.proxy.buffered_bytes(), 0);
    assert!(timeout(Duration::from_secs(60), world.links.recv()).await.is_err(), "it has resumed");

    assert!(is_taken(&mut other_link, &output(7, false)).await);
    assert_eq!(count_bytes(&mut other).await, 7);
}

#[tokio::test(start_paused = true)]
async fn an_offset_beyond_the_input_is_the_fault_of_the_node_and_no_broken_invariant() {
    let mut world = World::start(usize::MAX).await;
    let (_client, mut link) = world.attached().await;
    let frame = output(0, false);
    let Ok(Some((ToProxy::Output(valid), _))) = ToProxy::decode(&frame, MIB) else { panic!("it is an output") };
    assert!(is_taken(&mut link, &encoded(&ToProxy::Output(Output { offset: 1, ..valid }))).await);

    sleep(MOMENT).await;
    assert_eq!(world.closed_count(Cause::Refused), 1);
}
