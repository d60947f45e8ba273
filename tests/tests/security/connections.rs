//! A connection ends once its identity is no longer valid, and only then. A stream ends with
//! its grant (P7).

use std::assert_matches;
use std::time::Duration;

use tinykv_client::Credentials;
use tinykv_harness::Node;
use tinykv_proto::store::WatchRequest;
use tinykv_proto::store::changes_client::ChangesClient;
use tinykv_tls::Stream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use tonic::transport::Endpoint;

use super::{PASSWORD, PATIENCE, Secured};

/// The promise of 5 s, with a margin for a busy machine. Nothing else closes these connections so soon.
const CLOSE_TIME_MAX: Duration = Duration::from_secs(15);

/// An open connection, with a request that it can repeat.
struct Held {
    stream: Stream,
    request: String,
    /// The end of the answer to `request`.
    answer: &'static str,
}

impl Held {
    async fn open(credentials: &Credentials, address: &str, request: String) -> Held {
        let is_http = request.starts_with("GET");
        let mut held = Held {
            stream: credentials.open(address).await.expect("connected"),
            request,
            answer: if is_http { "# EOF\n" } else { "+PONG\r\n" },
        };
        held.assert_open().await;
        if !is_http {
            held.request = "ping\r\n".to_owned();
        }
        held
    }

    async fn send(&mut self, request: &str) {
        let sent = self.stream.write_all(request.as_bytes()).await;
        sent.expect("sent");
        self.stream.flush().await.expect("sent");
    }

    async fn assert_open(&mut self) {
        self.send(&self.request.clone()).await;
        self.receive(self.answer).await;
    }

    /// Reads until `text` has arrived, and returns all that was read.
    async fn receive(&mut self, text: &str) -> String {
        let mut read = Vec::new();
        while !String::from_utf8_lossy(&read).contains(text) {
            let count = timeout(PATIENCE, self.stream.read_buf(&mut read)).await;
            assert_matches!(count, Ok(Ok(1..)), "{}: {count:?}", self.request);
        }
        String::from_utf8_lossy(&read).into_owned()
    }

    async fn assert_closed(mut self) {
        let ended = timeout(CLOSE_TIME_MAX, self.stream.read_to_end(&mut Vec::new())).await;
        assert!(ended.is_ok(), "still open: {}", self.request);
    }
}

impl Secured {
    /// Opens a connection to the Redis port, and one to each gRPC port.
    async fn hold(&self, user: &str, password: Option<&str>) -> Vec<Held> {
        let (credentials, login) = match password {
            Some(password) => (
                Credentials::password(self.tls(), user, password),
                format!("auth {user} \"{password}\"\r\n"),
            ),
            None => (self.certificate(user), String::new()),
        };
        let header = credentials.authorization();
        let header = header.map_or(String::new(), |it| format!("Authorization: {it}\r\n"));
        let page = format!("GET /metrics HTTP/1.1\r\nHost: tinykv\r\n{header}\r\n");
        let mut held = Vec::new();
        for (address, request) in [
            (self.cluster.resp()[0].clone(), login + "ping\r\n"),
            (
                self.cluster.address(Node::Store(0)).to_string(),
                page.clone(),
            ),
            (self.cluster.address(Node::Placement(0)).to_string(), page),
        ] {
            held.push(Held::open(&credentials, &address, request).await);
        }
        held
    }
}

#[tokio::test]
async fn a_removed_user_or_secret_loses_its_connections_and_a_kept_one_does_not() {
    let secured = Secured::running().await;
    idle_streams_end_with_their_grant(&secured).await;
    let mut removed = secured.hold("other", Some(PASSWORD)).await;
    removed.extend(secured.hold("writer", None).await);
    for waiting in ["blpop b/list 0", "subscribe b/channel", "multi"] {
        let mut redis = secured.hold("other", Some(PASSWORD)).await.remove(0);
        redis.send(&format!("{waiting}\r\n")).await;
        removed.push(redis);
    }
    let mut rotated = secured.hold("reader", Some(PASSWORD)).await;
    let mut bystanders = secured.hold("admin", None).await;

    // The ends of the removed users' connections show that all processes have both changes.
    secured
        .done("user password reader --token --keep-old")
        .await;
    secured.done("user remove other").await;
    secured.done("user remove writer").await;
    for connection in removed {
        connection.assert_closed().await;
    }
    for connection in rotated.iter_mut().chain(&mut bystanders) {
        connection.assert_open().await;
    }

    secured.done("user password reader --drop-old").await;
    for connection in rotated {
        connection.assert_closed().await;
    }
    for connection in &mut bystanders {
        connection.assert_open().await;
    }
}

async fn idle_streams_end_with_their_grant(secured: &Secured) {
    secured.done("user add lead admin --cluster").await;
    secured.done("cert issue lead").await;
    let lead = secured.certificate("lead");
    let open = async |address: &str, request: &str, answer| {
        let mut held = Held {
            stream: lead.open(address).await.expect("connected"),
            request: request.to_owned(),
            answer,
        };
        held.assert_open().await;
        held
    };
    let (member, redis) = (&secured.cluster.placements()[0], &secured.cluster.resp()[0]);
    let poll = format!("GET /dashboard/events HTTP/1.1\r\nHost: {member}\r\n\r\n");
    let mut dashboard = open(member, &poll, "200 OK").await;
    let subscriber = open(redis, "subscribe a/c\r\n", ":1\r\n").await;
    let monitor = open(redis, "monitor\r\n", "+OK").await;
    let mut cache = open(redis, "hello 3\r\nclient tracking on bcast\r\n", "+OK").await;
    let store = Endpoint::from_shared(format!("http://{}", secured.cluster.stores()[0]));
    let mut client = ChangesClient::new(lead.connect_lazy(&store.expect("an address")));
    let range = WatchRequest {
        start_key: "a/".into(),
        end_key: "a0".into(),
    };
    let mut watch = client.watch(range).await.expect("granted").into_inner();
    let mut blocked = open(redis, "ping\r\nblpop a/list 0\r\n", "+PONG").await;

    secured.done("user revoke lead admin --cluster").await;
    for stream in [subscriber, monitor] {
        stream.assert_closed().await;
    }
    // A dashboard asks again on the same connection.
    let refusal = async {
        dashboard.send(&poll).await;
        while !dashboard
            .receive("HTTP/1.1 ")
            .await
            .contains("403 Forbidden")
        {
            dashboard.send(&poll).await;
        }
    };
    timeout(CLOSE_TIME_MAX, refusal)
        .await
        .expect("it is refused");
    cache.receive("invalidate\r\n_\r\n").await;
    let ending = async {
        while watch.message().await?.is_some() {}
        Ok::<(), tonic::Status>(())
    };
    let ended = timeout(CLOSE_TIME_MAX, ending).await.expect("it ends");
    assert_matches!(ended, Err(status) if status.code() == tonic::Code::PermissionDenied);
    blocked.receive("-NOPERM").await;
}
