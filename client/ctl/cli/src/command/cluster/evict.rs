//! `store evict-leader | cancel-evict-leader`: moves all leaders off a store, or allows it to lead
//! regions again.

use serde::Serialize;
use tinykv_client::placement::Link;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_proto::placement::{EvictLeadersRequest, Eviction};

use super::simulate::{Change, forecast};
use super::wait::{DefaultWait, Stage, poll_until_done};
use crate::store_ref::StoreRef;

/// Flags of `store evict-leader`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct EvictLeader {
    /// Store id or address
    #[arg(value_name = "STORE")]
    store: StoreRef,
    #[command(flatten)]
    waiting: DefaultWait,
    /// Only show what would move
    #[arg(long)]
    dry_run: bool,
}

/// Flags of `store cancel-evict-leader`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct CancelEvictLeader {
    /// Store id or address
    #[arg(value_name = "STORE")]
    store: StoreRef,
}

/// The progress of an eviction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct Progress {
    id: u64,
    is_evicted: bool,
    leaders: u32,
    blocked_by: Vec<String>,
}

impl EvictLeader {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let id = self.store.id(global).await?;
        if self.dry_run {
            return forecast(global, Change::EvictLeaders(id)).await;
        }
        let link = global.link();
        let mut progress = request_eviction(&link, id, Eviction::Begin).await?;
        if self.waiting.waits() {
            let not_yet = format!("store {id} still leads regions");
            let look = async || request_eviction(&link, id, Eviction::Look).await;
            let stage = Progress::stage;
            progress =
                poll_until_done(global, &not_yet, "store list", progress, stage, look).await?;
        }
        global.show(&progress, &progress.describe_remaining());
        Ok(())
    }
}

impl CancelEvictLeader {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let id = self.store.id(global).await?;
        let progress = request_eviction(&global.link(), id, Eviction::End).await?;
        global.show(&progress, &format!("store {id} may lead regions again"));
        Ok(())
    }
}

impl Progress {
    fn describe_remaining(&self) -> String {
        match self.leaders {
            0 => format!("store {} leads no regions", self.id),
            leaders => format!("store {} still leads {leaders} regions", self.id),
        }
    }

    fn stage(&self) -> Stage {
        if !self.is_evicted {
            return Stage::Cancelled(format!("store {} may lead regions again", self.id));
        }
        match self.leaders {
            0 => Stage::Done,
            _ => Stage::blocked(self.describe_remaining(), &self.blocked_by),
        }
    }
}

async fn request_eviction(link: &Link, id: u64, eviction: Eviction) -> Result<Progress, Failure> {
    let request = EvictLeadersRequest {
        header: None,
        store_id: id,
        eviction: eviction.into(),
    };
    let answer = link.call_until_answered(request).await?;
    Ok(Progress {
        id,
        is_evicted: answer.is_evicted,
        leaders: answer.leaders,
        blocked_by: answer.blocked_by,
    })
}
