//! Clients of a node whose real memory is short.

use tokio::time::sleep;

use super::*;
use crate::memory::headroom::{OUT_OF_MEMORY, Patience};

const WAIT_TIME_MAX: Duration = Duration::from_secs(4);
const REFUSING: Patience = Patience { wait_time_max: WAIT_TIME_MAX, ends_in_refusal: true };

#[tokio::test]
async fn a_write_waits_for_room_while_others_read_and_delete() {
    let node = node(Arc::new(TestBackend::new()), NodeOptions::default());
    let [mut writer, mut other] = [1, 2].map(|id| Talk::of(id, Arc::clone(&node)));
    other.send(b"SET old 1\r\n").await;
    other.expect("+OK\r\n").await;

    node.buffers.headroom.set(0, REFUSING);
    writer.send(b"SET new 1\r\n").await;
    sleep(WAIT_TIME_MAX / 2).await;
    other.send(b"EXISTS new\r\nDEL old\r\nMULTI\r\nDEL old\r\nEXEC\r\n").await;
    other.expect(":0\r\n:1\r\n+OK\r\n+QUEUED\r\n*1\r\n:0\r\n").await;

    node.buffers.headroom.set(1 << 20, REFUSING);
    writer.expect("+OK\r\n").await;
}

#[tokio::test]
async fn many_writers_wait_in_their_sockets() {
    const WRITERS_COUNT: usize = 1000;

    let node = node(Arc::new(TestBackend::new()), NodeOptions::default());
    node.buffers.headroom.set(0, REFUSING);
    node.buffers.reservations.set_memory_short(true);
    let (write, _) = set('a', 20_000);
    let writers = (1..=WRITERS_COUNT as u64).map(|id| {
        let (mut talk, write) = (Talk::of(id, Arc::clone(&node)), &write);
        async move { timeout(WAIT_TIME_MAX / 8, talk.near.write_all(write.as_bytes())).await.is_ok() }
    });
    let read_count = futures::future::join_all(writers).await.into_iter().filter(|is_read| *is_read).count();
    assert!(read_count < WRITERS_COUNT / 2, "{read_count} writes were read");
}

#[tokio::test]
async fn only_what_may_add_data_is_refused_in_the_end() {
    let node = node(Arc::new(TestBackend::new()), NodeOptions::default());
    let mut talk = Talk::to(Arc::clone(&node));
    talk.send(b"SET old 1\r\nMULTI\r\nSET a 1\r\n").await;
    talk.expect("+OK\r\n+OK\r\n+QUEUED\r\n").await;

    node.buffers.headroom.set(0, REFUSING);
    let refusal = format!("-{OUT_OF_MEMORY}\r\n");
    talk.send(b"EXEC\r\n").await;
    talk.expect(&refusal).await;
    talk.send(b"SET b 1\r\nDEL old\r\nDBSIZE\r\n").await;
    talk.expect(&format!("{refusal}:1\r\n:0\r\n")).await;
}
