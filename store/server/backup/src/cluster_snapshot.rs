//! Takes snapshots of all regions at a single point in time.
//!
//! All leaders pause new writes. Once all have paused, each takes a snapshot and resumes. A write
//! in any snapshot started before its store paused. Every write acknowledged before that write
//! started was therefore applied before all snapshots, and is also in one of them. This requires an
//! unchanged leader throughout, which stores confirm before and after.

use std::collections::BTreeSet;

use futures::future::join_all;
use tinykv_proto::backup::{MomentRequest, MomentResponse, RawTransaction, Step};
use tinykv_proto::metapb;

use crate::cluster::{Cluster, Region, RetryPolicy, into_message};
use crate::manifest::gaps;
use crate::{Error, random_id};

/// A consistent set of snapshots, which the stores keep for a minute after the last step.
#[derive(Debug, Default)]
pub struct ClusterSnapshot {
    /// The id under which the stores keep the snapshots.
    pub id: u64,
    /// The stores that have a snapshot.
    pub stores: BTreeSet<u64>,
    /// The longest write pause on any store, in microseconds.
    pub pause_us: u64,
    timestamp: u64,
    pub(crate) regions: Vec<Region>,
    pub(crate) committed: Vec<RawTransaction>,
}

impl ClusterSnapshot {
    /// Takes the snapshots for a backup at `timestamp`, or for a clone if `timestamp` is 0.
    pub async fn capture(cluster: &Cluster, timestamp: u64) -> Result<ClusterSnapshot, Error> {
        let mut patience = RetryPolicy::default();
        loop {
            let mut moment = ClusterSnapshot {
                id: random_id(),
                timestamp,
                ..ClusterSnapshot::default()
            };
            let Err(error) = moment.attempt(cluster).await else {
                return Ok(moment);
            };
            moment.release(cluster).await;
            patience.wait(error).await?;
        }
    }

    /// Releases the snapshots.
    pub async fn release(&self, cluster: &Cluster) {
        let _expires_otherwise = self.step(cluster, Step::Release).await;
    }

    async fn attempt(&mut self, cluster: &Cluster) -> Result<(), Error> {
        let known = cluster.refresh().await?;
        self.stores = known.iter().map(|region| region.leader.store_id).collect();
        self.step(cluster, Step::Prepare).await?;
        self.step(cluster, Step::Pause).await?;
        for (&store_id, captured) in self
            .stores
            .iter()
            .zip(self.step(cluster, Step::Capture).await?)
        {
            self.pause_us = self.pause_us.max(captured.pause_us);
            self.committed.extend(captured.committed);
            for meta in captured.regions {
                let at = known.binary_search_by(|it| it.meta.start_key.cmp(&meta.start_key));
                let leader = metapb::Peer {
                    store_id,
                    ..metapb::Peer::default()
                };
                self.regions.push(Region {
                    meta,
                    leader,
                    size: at.map_or(1, |at| known[at].size),
                    is_unavailable: false,
                });
            }
        }
        if gaps(self.regions.iter().map(Region::bounds)).is_empty() {
            Ok(())
        } else {
            Err(Error::Unavailable(
                "a region changed or had no leader during the pause".to_owned(),
            ))
        }
    }

    pub(crate) async fn step(
        &self,
        cluster: &Cluster,
        step: Step,
    ) -> Result<Vec<MomentResponse>, Error> {
        let request = MomentRequest {
            moment: self.id,
            step: step.into(),
            timestamp: self.timestamp,
        };
        let ask = |store: u64| async move {
            into_message(store, cluster.store(store)?.moment(request).await)
        };
        let calls: Vec<_> = self.stores.iter().copied().map(ask).collect();
        join_all(calls).await.into_iter().collect()
    }
}
