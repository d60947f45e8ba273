//! The usual clients and checkers, which belong to one cluster, across the switches of a combined run.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tinykv_env::Prng;
use tokio::time::Instant;

use super::sites::Sites;
use crate::Placements;
use crate::chaos::ALLOCATION_PAUSE;
use crate::chaos::auditor::Auditor;
use crate::chaos::copier::{Copier, Writers};
use crate::chaos::load::History;
use crate::chaos::redis_client::{RedisClient, TRANSFERS};
use crate::chaos::serializability::Serializability;
use crate::chaos::tellers::Tellers;
use crate::chaos::topology::Topology;
use crate::draw::AllocationLoad;

/// The outcome of a transaction must be resolved before the safe point passes it.
const ROUND_TIME: Duration = Duration::from_secs(90);

/// Counts of what has passed its checks, by name.
pub(super) type Counts = BTreeMap<&'static str, u64>;

/// The clients that start after a promotion, and stop before the next switch.
pub(super) struct Residents {
    copier: Copier,
    auditor: Auditor,
    allocations: AllocationLoad,
    transfers: RedisClient,
    topology: Topology,
}

/// A round of MVCC transactions on keys of its own. It may begin at one site and be checked at the other.
pub(super) struct Round {
    began: Instant,
    tellers: Tellers,
    serializability: Serializability,
}

impl Residents {
    /// Starts the clients at the primary. No round may be running.
    pub(super) async fn start(
        sites: &Sites,
        history: &Arc<History>,
        random: &mut Prng,
    ) -> Result<Residents, String> {
        let (application, operator) = (
            sites.application(sites.primary)?,
            sites.operator(sites.primary).placements,
        );
        let copier = Copier::start(application.clone(), history, random.fork());
        let auditor = Box::pin(Auditor::start(&application.placements, random.fork()));
        let (copier, auditor) = tokio::try_join!(copier, auditor).map_err(feed_failed)?;
        // Only processes may allocate ids.
        let process = operator
            .clone()
            .with_credentials(sites.certificate("process")?);
        Ok(Residents {
            copier,
            auditor,
            allocations: AllocationLoad::start(&process, ALLOCATION_PAUSE),
            transfers: RedisClient::start(TRANSFERS, &sites.redis_urls(sites.primary))?,
            topology: Topology::start(&operator, history, random.fork()),
        })
    }

    /// Stops and checks the clients. `writers` is the state of all other clients.
    pub(super) async fn stop(self, writers: Writers, counts: &mut Counts) -> Result<(), String> {
        let changes = self.topology.stop().await?;
        let transfers = self.transfers.stop().await?;
        let allocations = self.allocations.stop().await?;
        let feeds = tokio::try_join!(self.copier.stop(writers), Box::pin(self.auditor.stop()));
        let (copy, audit) = feeds.map_err(feed_failed)?;
        for (name, count) in [
            ("splits", changes.splits),
            ("moves", changes.moves),
            ("leader_transfers", changes.transfers),
            ("transfers_by_multi", transfers),
            ("timestamps", allocations.timestamps),
            ("watched_changes", copy.changes + audit.changes),
        ] {
            *counts.entry(name).or_default() += count;
        }
        Ok(())
    }
}

impl Round {
    /// Starts the round with this number.
    pub(super) async fn start(
        placements: &Placements,
        number: u64,
        random: &mut Prng,
    ) -> Result<Round, String> {
        Ok(Round {
            began: Instant::now(),
            tellers: Tellers::start(placements, number, random).await?,
            serializability: Box::pin(Serializability::start(placements, number, random)).await?,
        })
    }

    pub(super) fn is_due(&self) -> bool {
        self.began.elapsed() > ROUND_TIME
    }

    /// Stops the clients, and checks their histories against the cluster at `placements`.
    pub(super) async fn stop(
        self,
        placements: &Placements,
        counts: &mut Counts,
    ) -> Result<(), String> {
        let (isolated, serializable) = tokio::try_join!(
            Box::pin(self.tellers.stop(placements)),
            Box::pin(self.serializability.stop(placements)),
        )?;
        *counts.entry("transactions").or_default() += isolated;
        *counts.entry("serializable_transactions").or_default() += serializable;
        *counts.entry("rounds").or_default() += 1;
        Ok(())
    }
}

fn feed_failed(error: impl std::fmt::Display) -> String {
    format!("change feed: {error}")
}
