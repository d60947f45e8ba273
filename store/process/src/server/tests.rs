//! Tests of the server with an HTTP/1.1 client over a real socket.

use std::sync::Arc;
use std::time::Duration;

use axum::routing::get;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::service::Routes;

use super::*;
use crate::pages;
use crate::probes::{Health, Probes};
use crate::process::Stop;
use crate::spawn::FatalHandler;

const LIMIT: Duration = Duration::from_secs(10);

fn loopback() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 0))
}

fn probes(role: fn() -> Health) -> axum::Router {
    Probes::new(FatalHandler::exit_process(), Stop::new(), role).router()
}

async fn ask(address: SocketAddr, path: &str, content_type: &str) -> String {
    ask_with(address, path, &format!("content-type: {content_type}")).await
}

async fn ask_with(address: SocketAddr, path: &str, header: &str) -> String {
    let mut stream = TcpStream::connect(address).await.expect("connect");
    let request =
        format!("GET {path} HTTP/1.1\r\nhost: localhost\r\n{header}\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.expect("send");
    let mut reply = String::new();
    stream.read_to_string(&mut reply).await.expect("receive");
    reply
}

#[tokio::test]
async fn pages_answer_over_http1_and_unknown_paths_are_404() {
    let mut registry = Registry::default();
    let turns: Counter = Counter::default();
    turns.inc();
    registry.register("turns", "Turns taken", turns);
    let health = || Health {
        healthy: false,
        message: "no quorum".to_owned(),
    };
    let pages = pages::router(Arc::new(registry)).merge(probes(health));
    let listener = Listener::bind(loopback()).await.expect("bind").start();
    let address = listener.address();
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let stopped = async move {
        stopped.await.expect("the test asks");
    };
    let server = listener.serve(Routes::default(), pages, stopped);
    let asking = async {
        let health = ask(address, "/health", "text/plain").await;
        assert!(health.starts_with("HTTP/1.1 503"), "{health}");
        assert!(health.contains("\"message\":\"no quorum\""), "{health}");
        let metrics = ask(address, "/metrics", "text/plain").await;
        assert!(
            metrics.contains("application/openmetrics-text"),
            "{metrics}"
        );
        assert!(metrics.contains("turns_total 1"), "{metrics}");
        let unknown = ask(address, "/nowhere", "text/plain").await;
        assert!(unknown.starts_with("HTTP/1.1 404"), "{unknown}");
        let grpc = ask(address, "/no.Service/Call", "application/grpc").await;
        assert!(grpc.starts_with("HTTP/1.1 200"), "{grpc}");
        assert!(grpc.contains("grpc-status: 12"), "{grpc}");
        stop.send(()).expect("the server listens");
    };
    let both = async { tokio::join!(server, asking) };
    tokio::time::timeout(LIMIT, both).await.expect("in time");
}

#[tokio::test]
async fn a_request_is_cancelled_after_its_grpc_timeout() {
    let listener = Listener::bind(loopback()).await.expect("bind").start();
    let address = listener.address();
    let pages = axum::Router::new().route("/never", get(std::future::pending::<()>));
    let asking = async {
        let reply = ask_with(address, "/never", "grpc-timeout: 5m").await;
        assert!(reply.contains("grpc-status: 1\r\n"), "{reply}");
        assert!(reply.contains("grpc-message: Timeout%20expired"), "{reply}");
    };
    let server = listener.serve(Routes::default(), pages, asking);
    tokio::time::timeout(LIMIT, server).await.expect("in time");
}

#[tokio::test]
async fn a_stopping_server_closes_idle_connections_and_finishes_open_requests() {
    let listener = Listener::bind(loopback()).await.expect("bind").start();
    let address = listener.address();
    let (begun, may_end) = (CancellationToken::new(), CancellationToken::new());
    let tokens = (begun.clone(), may_end.clone());
    let slow = move || async move {
        tokens.0.cancel();
        tokens.1.cancelled().await;
        "finished"
    };
    let pages = axum::Router::new().route("/slow", get(slow));
    let idle = TcpStream::connect(address).await.expect("connect");
    let server = async {
        listener
            .serve(Routes::default(), pages, begun.cancelled())
            .await;
        assert!(may_end.is_cancelled(), "the server left an open request");
    };
    let watching = async {
        closed(idle).await;
        may_end.cancel();
    };
    let all = async { tokio::join!(ask(address, "/slow", "text/plain"), server, watching) };
    let (reply, (), ()) = tokio::time::timeout(LIMIT, all).await.expect("in time");
    assert!(reply.ends_with("finished"), "{reply}");
}

#[tokio::test]
async fn an_address_in_use_is_a_configuration_failure_that_names_it() {
    let first = Listener::bind(loopback()).await.expect("bind");
    let failure = Listener::bind(first.address()).await.expect_err("taken");
    assert_eq!(failure.exit_code(), 2);
    let sentence = format!("the address {} is already in use", first.address());
    assert_eq!(failure.to_string(), sentence);
}

/// Resolves once the server has closed the connection.
async fn closed(mut stream: TcpStream) {
    let read = tokio::time::timeout(LIMIT, stream.read(&mut [0])).await;
    // Reset or ended, with nothing sent before.
    let count = read.expect("closed in time").unwrap_or(0);
    assert_eq!(count, 0);
}

#[tokio::test]
async fn excess_clients_are_refused_but_status_queries_are_served() {
    let shares = Shares {
        tables: 1,
        peers: 1,
        clients: 1,
        resp: 0,
    };
    let listener = Listener::bind(loopback())
        .await
        .expect("bind")
        .with_connection_limits(shares)
        .start();
    let address = listener.address();
    let mut registry = Registry::default();
    listener.register(&mut registry);
    let health = || Health {
        healthy: true,
        message: "fine".to_owned(),
    };
    let pages = pages::router(Arc::new(registry)).merge(probes(health));
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let stopped = async move {
        stopped.await.expect("the test asks");
    };
    let server = listener.serve(Routes::default(), pages, stopped);
    let asking = async {
        let mut silent = Vec::new();
        for _ in 0..4 {
            silent.push(TcpStream::connect(address).await.expect("connect"));
        }
        let last = silent.split_off(2);
        for stream in silent {
            closed(stream).await;
        }
        let health = ask(address, "/health", "text/plain").await;
        assert!(health.starts_with("HTTP/1.1 200"), "{health}");
        drop(last);

        let mut client = TcpStream::connect(address).await.expect("connect");
        let request = "GET /tikvpb.Tikv/RawGet HTTP/1.1\r\nhost: localhost\r\n\r\n";
        client.write_all(request.as_bytes()).await.expect("send");
        client.read_exact(&mut [0; 12]).await.expect("an answer");
        let refused = ask(address, "/tikvpb.Tikv/RawGet", "application/grpc").await;
        assert!(refused.contains("grpc-status: 14"), "{refused}");
        let metrics = ask(address, "/metrics", "text/plain").await;
        for line in [
            "tinykv_grpc_connections{kind=\"client\"} 1",
            "tinykv_grpc_connections_refused_total 1",
        ] {
            assert!(metrics.contains(line), "{metrics}");
        }
        drop(client);
        stop.send(()).expect("the server listens");
    };
    let both = async { tokio::join!(server, asking) };
    tokio::time::timeout(LIMIT, both).await.expect("in time");
}

#[tokio::test]
async fn health_checks_are_answered_from_startup_to_shutdown() {
    let server = Listener::bind(loopback()).await.expect("bind").start();
    let (address, stop) = (server.address(), Stop::new());
    let code = |path| async move { ask(address, path, "text/plain").await[9..12].to_owned() };
    let codes = || futures::future::join_all(["/livez", "/readyz", "/health"].map(code));
    assert_eq!(codes().await, ["200", "503", "503"]);
    let call = ask_with(address, "/a.Service/Call", "tinykv-recipient: store 7").await;
    assert!(call.contains("is%20starting"), "{call}");
    let probes = Probes::new(FatalHandler::exit_process(), stop.clone(), || {
        Health::healthy("fine")
    });
    let asking = async {
        assert_eq!(codes().await, ["200"; 3]);
        stop.request();
        assert_eq!(codes().await, ["200", "503", "503"]);
    };
    server
        .serve(Routes::default(), probes.router(), asking)
        .await;
}

#[tokio::test]
async fn a_request_for_another_recipient_is_refused_and_its_connection_closed() {
    let server = Listener::bind(loopback()).await.expect("bind").start();
    let server =
        server.with_recipient_check(Arc::new(|it| it == tinykv_tls::Recipient::store(7, 1)));
    let address = server.address();
    let asking = async {
        let reply = ask_with(address, "/livez", "tinykv-recipient: store 7 1").await;
        assert!(reply.contains("running"), "{reply}");
        for other in ["store 8 1", "store 7 2", "placement 7", "member 7"] {
            let mut stream = TcpStream::connect(address).await.expect("connect");
            let request = format!("GET /livez HTTP/1.1\r\ntinykv-recipient: {other}\r\n\r\n");
            stream.write_all(request.as_bytes()).await.expect("send");
            let mut reply = String::new();
            stream.read_to_string(&mut reply).await.expect("closed");
            assert!(reply.contains("another%20process"), "{reply}");
        }
    };
    let server = server.serve(
        Routes::default(),
        probes(|| Health::healthy("fine")),
        asking,
    );
    tokio::time::timeout(LIMIT, server).await.expect("in time");
}

/// Encodes an HTTP/2 frame.
fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

#[tokio::test]
async fn a_window_of_small_unread_frames_keeps_the_connection_open() {
    const DATA: u8 = 0;
    const HEADERS: u8 = 1;
    const SETTINGS: u8 = 4;
    const PING: u8 = 6;
    const GOAWAY: u8 = 7;
    const ACK: u8 = 1;
    const END_HEADERS: u8 = 4;
    // The shortest get that names its region.
    const CALL: [u8; 30] = [0; 30];

    let window_bytes = memory::Shares::from_budget(128 << 20).stream_window;
    let listener = Listener {
        window_bytes,
        ..Listener::bind(loopback()).await.expect("bind")
    };
    let listener = listener.start();
    let address = listener.address();
    let never_reads = async |_unread: axum::body::Body| std::future::pending::<()>().await;
    let pages = axum::Router::new().route("/never", get(never_reads));
    let asking = async {
        let mut block = Vec::new();
        for (name, value) in [
            (":method", "GET"),
            (":scheme", "http"),
            (":authority", "localhost"),
            (":path", "/never"),
        ] {
            block.extend([0, name.len() as u8].into_iter().chain(name.bytes()));
            block.extend([value.len() as u8].into_iter().chain(value.bytes()));
        }
        let mut stream = TcpStream::connect(address).await.expect("connect");
        let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        let hello = [preface, frame(SETTINGS, 0, 0, &[])].concat();
        stream.write_all(&hello).await.expect("send");
        let backlog = [
            frame(SETTINGS, ACK, 0, &[]),
            frame(HEADERS, END_HEADERS, 1, &block),
            frame(DATA, 0, 1, &CALL).repeat(window_bytes as usize / CALL.len()),
            frame(PING, 0, 0, &[0; 8]),
        ];
        // The answer to the ping shows that the server has taken all frames before it.
        loop {
            let mut head = [0; 9];
            stream.read_exact(&mut head).await.expect("a frame");
            let mut payload = vec![0; usize::from(u16::from_be_bytes([head[1], head[2]]))];
            stream.read_exact(&mut payload).await.expect("its payload");
            match (head[3], head[4]) {
                (SETTINGS, 0) => stream.write_all(&backlog.concat()).await.expect("send"),
                (GOAWAY, _) => panic!("closed: {}", payload.escape_ascii()),
                (PING, ACK) => return,
                _ => {}
            }
        }
    };
    // A stopping server would wait for the open request.
    tokio::select! {
        () = listener.serve(Routes::default(), pages, std::future::pending()) => unreachable!("it is not stopped"),
        answered = tokio::time::timeout(LIMIT, asking) => answered.expect("in time"),
    }
}
