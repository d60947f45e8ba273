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

use crate::manifest::gaps;
use crate::retry::RetryPolicy;
use crate::{Error, Host, Region};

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
    pub async fn capture(host: &dyn Host, timestamp: u64) -> Result<ClusterSnapshot, Error> {
        let mut patience = RetryPolicy::default();
        loop {
            let mut moment = ClusterSnapshot {
                id: host.random(),
                timestamp,
                ..ClusterSnapshot::default()
            };
            let Err(error) = moment.attempt(host).await else {
                return Ok(moment);
            };
            moment.release(host).await;
            patience.wait(host, error).await?;
        }
    }

    /// Releases the snapshots.
    pub async fn release(&self, host: &dyn Host) {
        let _expires_otherwise = self.step(host, Step::Release).await;
    }

    async fn attempt(&mut self, host: &dyn Host) -> Result<(), Error> {
        let known = host.refresh().await?;
        self.stores = known.iter().map(|region| region.leader.store_id).collect();
        self.step(host, Step::Prepare).await?;
        self.step(host, Step::Pause).await?;
        for (&store_id, captured) in self
            .stores
            .iter()
            .zip(self.step(host, Step::Capture).await?)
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
        host: &dyn Host,
        step: Step,
    ) -> Result<Vec<MomentResponse>, Error> {
        let request = MomentRequest {
            moment: self.id,
            step: step.into(),
            timestamp: self.timestamp,
            ..MomentRequest::default()
        };
        let calls = Vec::from_iter(
            self.stores
                .iter()
                .map(|it| host.moment(*it, request.clone())),
        );
        join_all(calls).await.into_iter().collect()
    }
}
