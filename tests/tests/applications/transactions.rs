//! Transactions that are cancelled in part, retried, large, or spread over several runtimes.

use std::cell::Cell;
use std::time::Duration;

use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use tinykv_client::testing::Playground;
use tinykv_client::{Options, Scan, TransactionError};
use tokio::time::timeout;

use super::{Events, Outcome, PATIENCE, with_cluster};

#[test]
fn the_loop_over_buffered_transactions_can_run_another() {
    with_cluster(1, async |_, builder| {
        let client = &builder.connect_transactional().await?;
        let store = |key: String, reads: u32| {
            client.transaction(move |it| {
                let key = key.clone();
                async move {
                    for number in 0..reads {
                        it.get(format!("item/{number}")).await?;
                    }
                    it.put(key, "1");
                    it.put("z", "1");
                    Ok(())
                }
            })
        };
        let items = stream::iter(0..100).map(|it| store(format!("item/{it}"), it % 3));
        let mut done = items.buffer_unordered(8);
        while done.try_next().await?.is_some() {
            Box::pin(store("progress".to_owned(), 2)).await?;
        }
        let items = client.snapshot().await?.scan(Scan::prefix("item/"));
        assert_eq!(items.collect().await?.len(), 100);
        Ok(())
    });
}

#[test]
fn a_transaction_can_skip_a_busy_key_unless_it_needs_it() {
    with_cluster(1, async |_, builder| {
        let client = builder.connect_transactional().await?;
        let busy = client.begin_pessimistic().await?;
        busy.get_for_update("busy").await?;
        for (first, written, commits) in [
            ("own", "free", true),
            ("own", "busy", false),
            ("busy", "free", false),
        ] {
            let open = client.begin_pessimistic().await?;
            if first == "own" {
                open.get_for_update(first).await?;
            }
            assert!(
                timeout(Duration::from_millis(50), open.get_for_update("busy"))
                    .await
                    .is_err()
            );
            // This lock may be granted after its call was cancelled.
            drop(open.get_for_update("skipped").now_or_never());
            open.get_for_update("free").await?;
            open.put(written, "1");
            match open.commit().await {
                Err(TransactionError::NotLocked { key }) => assert!(!commits && key == "busy"),
                result => assert!(commits && result.is_ok(), "{result:?}"),
            }
            // This does not wait for the open transaction, and stops none of its heartbeats.
            client.settle().await;
            let locks = client.locks(Duration::ZERO, 10).await?;
            assert!(
                locks.iter().all(|it| it.key != "own" && it.key != "free"),
                "{locks:?}"
            );
        }
        busy.put("busy", "2");
        busy.commit().await?;
        Ok(())
    });
}

#[test]
fn a_skipped_key_is_not_taken_when_it_becomes_free() {
    with_cluster(1, async |_, builder| {
        let client = builder.connect_transactional().await?;
        let (busy, skipping) = (
            client.begin_pessimistic().await?,
            client.begin_pessimistic().await?,
        );
        busy.get_for_update("job").await?;
        skipping.get_for_update("own").await?;
        assert!(
            timeout(Duration::from_millis(100), skipping.get_for_update("job"))
                .await
                .is_err()
        );
        busy.rollback();
        client.settle().await;
        // The cancelled request still waits at the store, and is first in line.
        let third = client.with_options(Options {
            deadline: PATIENCE / 2,
        });
        third
            .begin_pessimistic()
            .await?
            .get_for_update("job")
            .await?;

        // The same transaction can come back for the key.
        skipping.get_for_update("job").await?;
        skipping.put("job", "done");
        skipping.commit().await?;
        Ok(())
    });
}

#[test]
fn a_commit_validates_its_keys_in_batches_and_traces_its_retry() {
    with_cluster(1, async |_, builder| {
        let client = builder.connect_transactional().await?.serializable();
        let ((events, _guard), runs) = (Events::record(), Cell::new(0));
        let run = client.transaction(async |it| {
            it.get_many((0..5_000).map(|it| format!("secret/{it}")))
                .await?;
            if runs.replace(runs.get() + 1) == 0 {
                let other = client.begin().await?;
                other.put("secret/4321", "1");
                other.commit().await?;
            }
            it.put("secret", "sum");
            let keys = it.scan(Scan::range("secret", "secret/").keys_only());
            assert_eq!(keys.collect().await?, [("secret".into(), "".into())]);
            Ok(())
        });
        Box::pin(run).await?;
        let text = events.text();
        assert!(
            text.contains(r#"a transaction is retried cause="read_conflict" runs=1"#),
            "{text}"
        );
        assert!(runs.get() == 2 && !text.contains("secret"), "{text}");
        Ok(())
    });
}

#[test]
fn a_client_rolls_back_after_its_first_runtime_has_stopped() -> Outcome {
    let playground = Playground::start()?;
    let runtime = || {
        tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
    };
    let builder = playground.builder().deadline(PATIENCE);
    let client = runtime()?.block_on(builder.connect_transactional())?;
    for _ in 0..2 {
        runtime()?.block_on(async {
            let client = client.with_options(Options {
                deadline: 2 * PATIENCE,
            });
            client
                .begin_pessimistic()
                .await?
                .get_for_update("key")
                .await?;
            client.settle().await;
            assert_eq!(client.locks(Duration::ZERO, 1).await?.len(), 0);
            Outcome::Ok(())
        })?;
    }
    Ok(())
}
