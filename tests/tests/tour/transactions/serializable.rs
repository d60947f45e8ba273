//! Serializable transactions, and closures with their own errors.

use std::assert_matches;
use std::cell::Cell;

use futures::future::try_join_all;
use tinykv_client::{ClientBuilder, Scan, Transaction, TransactionError, TransactionOptions};
use tokio::sync::Barrier;

use super::{PATIENCE, connect, key, with_cluster};

#[derive(Debug, PartialEq)]
enum OwnError {
    Full,
    Store(String),
}

impl From<TransactionError> for OwnError {
    fn from(error: TransactionError) -> OwnError {
        OwnError::Store(error.to_string())
    }
}

async fn read(transaction: &Transaction, kind: &str) -> Result<(), TransactionError> {
    let all = Scan::prefix("k");
    match kind {
        "get" => transaction.get("k050").await.map(drop),
        "batch" => transaction.get_many(["k050", "k070"]).await.map(drop),
        "scan" => transaction.scan(all).collect().await.map(drop),
        "keys" => transaction.scan(all.keys_only()).collect().await.map(drop),
        "first" => transaction.scan(all).next().await.map(drop),
        _ => transaction
            .scan(all.reverse().limit(1))
            .collect()
            .await
            .map(drop),
    }
}

#[test]
fn a_commit_fails_exactly_if_one_of_its_reads_has_changed() {
    with_cluster(async |cluster, client| {
        let in_keyspace = connect(
            cluster,
            TransactionOptions::default()
                .deadline(PATIENCE)
                .keyspace("DEFAULT"),
        )
        .await?;
        for client in [client, in_keyspace] {
            let change = |key: &'static str| {
                client.transaction(move |it| async move {
                    it.put(key, it.timestamp().to_string());
                    Ok(())
                })
            };
            change("k050").await?;
            for (kind, changed, conflicts) in [
                ("get", "k050", true),
                ("get", "k051", false),
                ("batch", "k070", true),
                ("batch", "k071", false),
                ("scan", "k150", true),
                ("scan", "l", false),
                ("keys", "k150", false),
                ("keys", "k151", true),
                ("first", "k010", true),
                ("first", "k011", false),
                ("last", "k190", true),
                ("last", "k189", false),
            ] {
                let (writer, reader) = (
                    client.serializable().begin().await?,
                    client.serializable().begin().await?,
                );
                read(&writer, kind).await?;
                read(&reader, kind).await?;
                writer.put("k100", kind);
                change(changed).await?;
                reader.commit().await?;
                match writer.commit().await {
                    Err(TransactionError::ReadConflict { .. }) if conflicts => {}
                    result => assert!(
                        result.is_ok() && !conflicts,
                        "{kind}, {changed}: {result:?}"
                    ),
                }
            }
            // A pessimistic lock does not cover an earlier read.
            let writer = client.serializable().begin_pessimistic().await?;
            writer.get("k050").await?;
            change("k050").await?;
            assert_matches!(
                writer.get_for_update("k050").await,
                Err(TransactionError::ReadConflict { .. })
            );
            writer.put("k100", "late");
            assert_matches!(
                writer.commit().await,
                Err(TransactionError::ReadConflict { .. })
            );
        }
        Ok(())
    });
}

#[test]
fn a_pessimistic_transaction_sees_one_state_even_if_it_fails() {
    with_cluster(async |_, client| {
        let client = client.serializable();
        let set = |pairs: &'static [(&'static str, &'static str)]| {
            client.transaction(move |it| async move {
                pairs.iter().for_each(|(key, value)| it.put(*key, *value));
                Ok(())
            })
        };
        // A lock on a newer value moves the later reads. It repeats the closure only after an earlier one.
        for (reads_first, runs_expected) in [(false, 1), (true, 2)] {
            set(&[("k010", "100"), ("k110", "0")]).await?;
            let runs = Cell::new(0);
            let refused = client.pessimistic_transaction(async |it| {
                if reads_first {
                    it.get("k110").await?;
                }
                if runs.replace(runs.get() + 1) == 0 {
                    set(&[("k010", "0"), ("k110", "100")]).await?;
                }
                let checking = it
                    .get_for_update("k010")
                    .await
                    .map_err(TransactionError::abort)?;
                let seen = format!("{checking:?} {:?}", it.get("k110").await?);
                Err::<(), _>(TransactionError::abort(seen))
            });
            let seen = Box::pin(refused).await.expect_err("it refuses").to_string();
            assert_eq!(
                (&*seen, runs.get()),
                (r#"Some(b"0") Some(b"100")"#, runs_expected)
            );
        }

        // An open scan continues in the newer state, and still hides the transaction's own deletes.
        set(&[
            ("k020", "old"),
            ("k021", "old"),
            ("k022", "old"),
            ("k024", "old"),
        ])
        .await?;
        let open = client.begin_pessimistic().await?;
        open.delete("k021");
        let mut scan = open.scan(Scan::prefix("k02"));
        assert_eq!(scan.next().await?, Some(("k020".into(), "old".into())));
        set(&[("k010", "new"), ("k022", "new"), ("k023", "new")]).await?;
        assert_eq!(open.get_for_update("k010").await?, Some("new".into()));
        let rest = [("k022", "new"), ("k023", "new"), ("k024", "old")];
        assert_eq!(
            scan.collect().await?,
            rest.map(|it| (it.0.into(), it.1.into()))
        );
        open.commit().await.map(drop)
    });
}

#[test]
fn conflicting_inserts_all_end_beside_steady_readers() {
    with_cluster(async |_, client| {
        let client = client.serializable();
        let insert = async |number: u32| {
            let inserted = client.try_transaction(async |it| {
                if it.scan(Scan::prefix("k")).collect().await?.len() == 5 {
                    return Err(OwnError::Full);
                }
                it.put(key(20 * number), "");
                Ok(())
            });
            match inserted.await {
                Err(OwnError::Store(message)) => Err(TransactionError::abort(message)),
                result => Ok(usize::from(result.is_ok())),
            }
        };
        let read = async |_| {
            while client
                .snapshot()
                .await?
                .get_many((0..8).map(|it| key(20 * it)))
                .await?
                .len()
                < 5
            {}
            Ok(())
        };
        let (inserted, _) = tokio::try_join!(
            try_join_all((0..8).map(insert)),
            try_join_all((0..4).map(read))
        )?;
        assert_eq!(inserted.iter().sum::<usize>(), 5);
        Ok(())
    });
}

#[test]
fn a_conflict_is_retried_inside_an_own_error() {
    with_cluster(async |cluster, client| {
        let (attempts, both_hold_one) = (Cell::new(0), Barrier::new(2));
        let cross = async |first, second| {
            let run = client.try_pessimistic_transaction(async |it| {
                it.get_for_update(key(first)).await?;
                if attempts.replace(attempts.get() + 1) < 2 {
                    both_hold_one.wait().await;
                }
                it.get_for_update(key(second)).await?;
                Ok::<(), OwnError>(())
            });
            Box::pin(run).await
        };
        assert_eq!(tokio::join!(cross(1, 150), cross(150, 1)), (Ok(()), Ok(())));
        assert!(attempts.get() > 2);

        let builder = ClientBuilder::new(cluster.placements().join(",")).deadline(PATIENCE);
        let blocking = builder.connect_transactional_blocking()?.serializable();
        let result = blocking.try_transaction(|it| {
            it.put("own", "");
            if it.get("other")?.is_some() {
                return Err(OwnError::Full);
            }
            let other = blocking.begin()?;
            other.put("other", "");
            Ok(other.commit()?)
        });
        assert_eq!(
            (result, blocking.snapshot()?.get_ref("own")?),
            (Err(OwnError::Full), None)
        );
        Ok(())
    });
}
