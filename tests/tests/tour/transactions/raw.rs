//! Tests atomic writes of raw keys across regions.

use std::time::Duration;

use futures::future::{try_join, try_join_all};
use tinykv_client::{Bytes, Error, LeaderCalls, Options, RawClient, WriteBatch};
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

        // Writers with different lowest keys do not queue for a record, so their ages decide.
        let shared = &keys[7..];
        let writers = try_join_all((0..8).map(async |writer| {
            for round in 0..5 {
                let put = |batch: WriteBatch, key: &Bytes| {
                    batch.put(key.clone(), format!("{round} {writer}"))
                };
                let batch = keys[writer..].iter().fold(WriteBatch::new(), put);
                client.write(batch).await?;
            }
            Ok::<_, Error>(())
        }));
        let reader = async {
            for _ in 0..20 {
                let found = client.get_many(&keys).await?;
                let values = Vec::from_iter(found.iter().filter(|it| shared.contains(&it.0)));
                assert!(values.iter().all(|it| it.1 == values[0].1), "{found:?}");
                assert_eq!(found.len(), keys.len());
            }
            Ok::<_, Error>(())
        };
        try_join(writers, reader).await?;
        let found = client.get_many((0..2_000).map(key)).await?;
        assert_eq!(found.len(), keys.len());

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
