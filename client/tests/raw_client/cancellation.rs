//! Calls that are given up by dropping their futures: what that leaves behind.

use super::{Fake, Fault, LONG, bytes};

#[tokio::test]
async fn a_call_that_was_never_polled_has_sent_nothing() {
    let fake = Fake::start().await;
    let client = fake.warm_client(LONG).await;
    drop(client.put("k", "1"));
    drop(client.batch_put(vec![(bytes("k"), bytes("1"))]));
    client.get("k").await.expect("all is well");
    let seen: Vec<_> = fake.world().seen.iter().map(|seen| seen.call).collect();
    assert_eq!(seen, ["get"]);
}

#[tokio::test]
async fn a_cancelled_write_may_be_applied_once() {
    let fake = Fake::start().await;
    let client = fake.warm_client(LONG).await;
    fake.world().inject(1, [Fault::Hang]);
    tokio::select! {
        written = client.append("k", "x") => panic!("nobody answers, but: {written:?}"),
        () = fake.until("it came", |world| world.count("append") == 1 && !world.data.is_empty()) => {}
    }
    let value = client.get("k").await.expect("the connection is well");
    assert_eq!(value, Some(bytes("x")));
    assert_eq!(fake.world().count("append"), 1, "nobody sends it again");
}
