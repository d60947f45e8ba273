//! Feeds of both families while their regions change and their stores die (W1 to W4).

use tinykv_client::watch::{Position, Watch, Watcher};
use tinykv_client::{Bytes, Transaction};
use tinykv_harness::health::store_of;
use tinykv_harness::operator::{merge, region_of, split};
use tinykv_harness::relocation::move_to_free_store;
use tinykv_harness::{Node, scenario};

use super::{Checked, PATIENCE, Site, receive, with_site};

/// The watched keys, which the test splits at `k2` and `k4`.
const KEYS: [&str; 3] = ["k1", "k3", "k5"];

#[test]
fn each_change_arrives_once_through_splits_merges_moves_and_kills() {
    with_site(4, async |site| {
        site.cluster.json("config set leader_settle_ms 86400000");
        let placements = site.cluster.placements();
        let mut rounds = Rounds::open(site).await?;
        rounds.next(site).await?;
        rounds.hibernate(site).await?;
        rounds.next(site).await?;

        split(&placements, &["k2", "k4"], PATIENCE).await?;
        rounds.next(site).await?;
        merge(&placements, "k4", PATIENCE).await?;
        rounds.next(site).await?;
        move_to_free_store(&placements, "k3", None, PATIENCE).await?;
        rounds.next(site).await?;
        let store = leader(site).await?;
        site.cluster.kill(store)?;
        rounds.next(site).await?;
        site.cluster.kill_all()?;
        site.cluster.start_all()?;
        rounds.next(site).await?;
        scenario::wait(&mut site.cluster).await?;
        merge(&placements, "k2", PATIENCE).await?;
        rounds.next(site).await?;

        let survivor = leader(site).await?;
        site.cluster.ctl_ok(&["check"]);
        recover_from(site, survivor, rounds.count)?;
        rounds.next(site).await
    });
}

/// Rounds of writes, each of which sets all keys of both families to its number.
struct Rounds {
    count: usize,
    /// The raw and the transactional watcher.
    watchers: [Watcher; 2],
    /// Their positions at the start and after each round, with the number of that round.
    positions: Vec<(usize, Position)>,
}

impl Rounds {
    async fn open(site: &Site) -> Checked<Rounds> {
        let raw = site.raw.watch(Watch::prefix("k")).await?;
        let txn = site.txn.watch(Watch::prefix("k")).await?;
        Ok(Rounds {
            count: 0,
            positions: vec![(0, raw.position()), (0, txn.position())],
            watchers: [raw, txn],
        })
    }

    /// Writes a round, and checks the open watchers and a new one from every earlier position.
    async fn next(&mut self, site: &Site) -> Checked {
        self.count += 1;
        let last = self.count;
        Box::pin(write(site, last)).await?;
        let after = |round| {
            let of_key = |key| (round + 1..=last).map(move |later| format!("{key}={later}"));
            Vec::from_iter(KEYS.into_iter().flat_map(of_key))
        };
        for (round, position) in &self.positions {
            let mut resumed = if position.is_transactional() {
                site.txn.resume(position).await?
            } else {
                site.raw.resume(position).await?
            };
            receive(&mut resumed, &after(*round)).await?;
        }
        for watcher in &mut self.watchers {
            receive(watcher, &after(last - 1)).await?;
            let stored = watcher.position().to_string();
            self.positions.push((last, stored.parse()?));
        }
        Ok(())
    }

    /// Waits until all replicas in the cluster hibernate while both watchers read.
    async fn hibernate(&mut self, site: &Site) -> Checked {
        let read = async |watcher: &mut Watcher| -> Checked {
            loop {
                assert!(watcher.next().await?.changes.is_empty());
            }
        };
        let hibernated = async {
            let replicas = site.cluster.metric("tinykv_regions").await?;
            site.cluster
                .until_metric("tinykv_feed_watchers", 2..)
                .await?;
            site.cluster
                .until_metric("tinykv_hibernating_regions", replicas..)
                .await?;
            Ok(())
        };
        let [raw, txn] = &mut self.watchers;
        tokio::select! {
            failed = read(raw) => failed,
            failed = read(txn) => failed,
            done = hibernated => done,
        }
    }
}

/// Writes each key exactly once. The writes are conditional, so an undetermined one can be repeated.
async fn write(site: &Site, round: usize) -> Checked {
    let value = &Bytes::from(round.to_string());
    let previous = (round > 1).then(|| Bytes::from((round - 1).to_string()));
    for key in KEYS {
        while let Err(error) = site
            .raw
            .compare_and_swap(key, previous.clone(), value.clone())
            .await
        {
            assert!(error.is_undetermined(), "{error}");
        }
    }
    let body = |transaction: Transaction| async move {
        if transaction.get(KEYS[0]).await?.as_ref() != Some(value) {
            for key in KEYS {
                transaction.put(key, value.clone());
            }
        }
        Ok(())
    };
    while let Err(error) = site.txn.transaction(body).await {
        assert!(error.is_undetermined(), "{error}");
    }
    Ok(())
}

/// Returns the store that leads the region of `k3`.
async fn leader(site: &mut Site) -> Checked<Node> {
    let whole = scenario::wait(&mut site.cluster).await?;
    let peer = region_of(&whole, "k3").and_then(|status| status.leader);
    let store = peer.and_then(|peer| store_of(&site.cluster, &whole, peer.store_id));
    Ok(store.ok_or("the region has no leader")?)
}

/// Kills all stores, exports the data of one, and restarts that one alone.
fn recover_from(site: &mut Site, survivor: Node, round: usize) -> Checked {
    let cluster = &mut site.cluster;
    for store in 0..cluster.stores().len() {
        cluster.kill(Node::Store(store))?;
    }
    let dir = cluster.data_dir(survivor).display().to_string();
    let records = KEYS.map(|key| format!("{key}\t{round}\n")).concat();
    assert_eq!(
        cluster.ctl_ok(&["export", "--raw", "--data-dir", &dir]),
        records
    );
    assert_eq!(
        cluster.ctl_ok(&["export", "--txn", "--data-dir", &dir]),
        records
    );
    let report = cluster.ctl_ok(&["recover", "--data-dir", &dir, "--yes"]);
    assert!(report.contains("\"recovered\": true"), "{report}");
    Ok(cluster.start(survivor)?)
}
