//! Checks the RPCs behind Redis's commands: `RawUnits` applies the caller's own grants to each key, and
//! stores exchange published messages under their certificates (P1, U6).

use bytes::Bytes;
use tinykv_client::retry::Access;
use tinykv_client::{Error, RawClient};
use tinykv_command::effects::{Check, Generation, PageId};
use tinykv_command::value::PlacementTime;
use tinykv_types::call::{CALL_LIFETIME_MS, Call, Fetch, Request, Response, Wait};
use tinykv_types::unit::{Grants, Unit};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::callers::exchange;
use super::{PATIENCE, Secured};

const HOME: Bytes = Bytes::from_static(b"a/1");

#[tokio::test]
async fn a_client_is_held_to_its_grants_and_cannot_send_store_requests() {
    let secured = Secured::running().await;
    let everything = Grants {
        user: "admin".to_owned(),
        readable: vec![Bytes::new()],
        writable: vec![Bytes::new()],
    };
    let mut call = Call {
        home: HOME,
        ..Call::default()
    };
    for (user, line, reply) in [
        ("writer", "set a/1 x", "+OK"),
        ("writer", "mset a/1 y b/1 y", "-NOPERM"),
        ("reader", "del a/1", "-NOPERM"),
        ("other", "get a/1", "-NOPERM"),
        ("reader", "get a/1", "$1\r\nx"),
    ] {
        let client = secured.client(secured.password(user));
        let commands = vec![line.split(' ').map(Bytes::from).collect()];
        call.units = vec![Unit {
            commands,
            ..Unit::default()
        }];
        for claimed in [None, Some(everything.clone())] {
            (call.grants, call.id.nonce) = (claimed, call.id.nonce + 1);
            let got = run(&client, &mut call).await;
            assert!(
                got.starts_with(reply.as_bytes()),
                "{line} by {user}: {got:?}"
            );
        }
    }

    let page = PageId {
        generation: Generation(1),
        number: 0,
    };
    let wait = Request::Wait(Wait {
        keys: vec![Check {
            key: HOME,
            digest: None,
        }],
        is_exclusive: false,
        since: PlacementTime(0),
        waiter: None,
    });
    let fetch = Request::Fetch(Fetch {
        key: HOME,
        pages: vec![page],
        ahead_from: page,
        ahead_bytes: 0,
    });
    let [admin, store] = ["admin", "process"].map(|it| secured.client(secured.certificate(it)));
    for request in [wait, fetch] {
        let refusal = send(&admin, request.encode())
            .await
            .expect_err("it is refused");
        assert!(
            refusal.to_string().contains("a store's request"),
            "{refusal}"
        );
        send(&store, request.encode())
            .await
            .expect("a store is served");
    }
}

#[tokio::test]
async fn messages_cross_stores_that_require_tls() {
    let mut secured = Secured::planned(1, 3).await;
    for node in secured.cluster.nodes() {
        secured.set_tls(node, "required");
    }
    secured.cluster.start_all().expect("they start");
    secured.save_profile().await;
    secured.until_healthy().await;
    let (credentials, stores) = (secured.certificate("admin"), secured.cluster.resp());
    let mut subscriber = credentials.open(&stores[0]).await.expect("it listens");
    subscriber
        .write_all(b"subscribe news\r\n")
        .await
        .expect("sent");
    subscriber.flush().await.expect("sent");
    let confirmation = timeout(PATIENCE, subscriber.read_u8()).await;
    assert_eq!(confirmation.expect("in time").expect("a reply"), b'*');
    let publish = || exchange(&credentials, &stores[1], "publish news x\r\nquit\r\n");
    secured
        .until("delivered", async || publish().await == ":1\r\n+OK\r\n")
        .await;
}

/// Runs a call of one command, with a deadline that the region accepts, and returns the reply.
async fn run(client: &RawClient, call: &mut Call) -> Bytes {
    let mut response = send(client, call.encode()).await;
    if let Ok(Response::WrongDeadline(now)) = response {
        call.id.deadline = PlacementTime(now.0 + CALL_LIFETIME_MS);
        response = send(client, call.encode()).await;
    }
    match response {
        Ok(Response::Ran(results)) => results[0].replies.concat().into(),
        other => panic!("{call:?}: {other:?}"),
    }
}

async fn send(client: &RawClient, request: Bytes) -> Result<Response, Error> {
    let response = client.units(HOME, request, Access::Write, PATIENCE).await?;
    Ok(Response::decode(&response).expect("a response"))
}
