use std::future::pending;
use std::sync::mpsc;

use tokio::net::{TcpListener, TcpSocket};

use super::*;

/// Returns a host whose look-ups block until an answer is sent.
fn scripted() -> (Arc<Host>, mpsc::Sender<Vec<SocketAddr>>) {
    let (answers, receiver) = mpsc::channel();
    let receiver = Mutex::new(receiver);
    let resolve = move |_: &str| receiver.lock().recv().map_err(io::Error::other);
    (Host::new("name:1", Box::new(resolve)), answers)
}

/// Returns a port that refuses connections until it listens.
fn bound() -> (TcpSocket, SocketAddr) {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket
        .bind(([127, 0, 0, 1], 0).into())
        .expect("a free port");
    let address = socket.local_addr().expect("bound");
    (socket, address)
}

fn listening(backlog: u32) -> (TcpListener, SocketAddr) {
    let (socket, address) = bound();
    (socket.listen(backlog).expect("it listens"), address)
}

/// Returns a port that ignores connection attempts, because its backlog is full.
async fn silent() -> ((TcpListener, TcpStream), SocketAddr) {
    let (listener, address) = listening(0);
    let queued = TcpStream::connect(address).await.expect("queued");
    ((listener, queued), address)
}

async fn reached(host: &Arc<Host>) -> SocketAddr {
    let minute = Duration::from_secs(60);
    let tcp = host.dial(Timeouts::new(minute, minute)).await;
    tcp.and_then(|it| it.peer_addr()).expect("connected")
}

#[tokio::test]
async fn known_addresses_are_used_while_look_ups_hang_or_fail() {
    let ((host, answers), (_listener, address)) = (scripted(), listening(8));
    assert!(reached(&host).now_or_never().is_none());
    answers.send(vec![address]).expect("sent");
    assert_eq!(reached(&host).await, address);
    assert_eq!(reached(&host).await, address);
    drop(answers);
    assert_eq!(reached(&host).await, address);
}

#[tokio::test]
async fn silent_and_refusing_addresses_are_skipped() {
    let (host, answers) = scripted();
    let ports = (silent().await, bound(), listening(8));
    answers
        .send(vec![ports.0.1, ports.1.1, ports.2.1])
        .expect("sent");
    assert_eq!(reached(&host).await, ports.2.1);
}

#[tokio::test]
async fn an_attempt_follows_a_name_to_its_new_address() {
    let ((host, answers), old, new) = (scripted(), silent().await, listening(8));
    for address in [old.1, new.1] {
        answers.send(vec![address]).expect("sent");
    }
    assert_eq!(reached(&host).await, new.1);
}

#[tokio::test]
async fn attempts_begin_with_different_addresses() {
    let ((host, answers), first, second) = (scripted(), listening(8), listening(8));
    answers.send(vec![first.1, second.1]).expect("sent");
    assert_eq!(reached(&host).await, first.1);
    assert_eq!(reached(&host).await, second.1);
}

#[tokio::test]
async fn each_step_has_a_timeout_that_doubles_at_most_twice() {
    let (host, millisecond) = (scripted().0, Duration::from_millis(1));
    let timeouts = Timeouts::new(millisecond, millisecond);
    for (step, first) in [(Step::Lookup, 10), (Step::Connect, 1), (Step::Handshake, 3)] {
        for factor in [1, 2, 4, 4] {
            let outcome: io::Result<()> = host.with_timeout(step, timeouts, pending()).await;
            let message = outcome.expect_err("too slow").to_string();
            assert!(
                message.ends_with(&format!(" {}ms", first * factor)),
                "{message}"
            );
        }
    }
}
