//! Tests atomic writes of raw keys across regions.

use std::time::Duration;

use futures::future::try_join_all;
use tinykv_client::{Bytes, LeaderCalls, Options, RawClient, WriteBatch};
use tinykv_command::locking::{Answer, Decision, Status};
use tinykv_harness::abandon::decide_raw;

use super::{PATIENCE, key, with_cluster};

#[test]
fn batches_are_atomic_and_dead_coordinators_leave_no_locks() {
    with_cluster(async |cluster, _| {
        let client = RawClient::new(&cluster.placements(), Options { deadline: PATIENCE });
        let keys: Vec<Bytes> = (0..10).map(|it| key(it * 19).into()).collect();
        let all = |value: String| {
            keys.iter().fold(WriteBatch::new(), |it, key| {
                it.put(key.clone(), value.clone())
            })
        };
        for round in 0..5 {
            try_join_all((0..8).map(|writer| client.write(all(format!("{round} {writer}")))))
                .await?;
            let values = try_join_all(keys.iter().map(|key| client.get(key.clone()))).await?;
            assert!(
                values.iter().all(|it| it.is_some() && *it == values[0]),
                "{values:?}"
            );
        }

        let long = Bytes::from(vec![7; 8 << 20]);
        let batch = WriteBatch::new().delete(key(0)).put_with_ttl(
            key(199),
            long.clone(),
            Duration::from_secs(1_000),
        );
        client.write(batch).await?;
        assert_eq!(client.get(key(0)).await?, None);
        assert!(client.get(key(199)).await? == Some(long));
        let many = (0..2_000).fold(WriteBatch::new(), |it, number| it.put(key(number), "x"));
        let refused = client.write(many).await.expect_err("too many");
        assert!(
            refused.to_string().contains("1024 are allowed"),
            "{refused}"
        );
        assert_eq!(client.get(key(0)).await?, None);

        let leaders = LeaderCalls::new(
            &cluster.placements(),
            &tinykv_client::Credentials::default(),
        );
        for (first, decision) in [(1, Decision::Ask), (2, Decision::Commit)] {
            let keys = [key(first), key(first + 100)].map(Bytes::from);
            let status = decide_raw(&leaders, &keys, decision).await;
            for key in keys.into_iter().rev() {
                let wanted =
                    (status == Answer::Status(Status::Committed)).then(|| Bytes::from("new"));
                assert_eq!(client.get(key).await?, wanted);
            }
        }
        Ok(())
    });
}
