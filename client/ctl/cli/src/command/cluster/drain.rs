//! `store drain | cancel-drain`: starts or cancels the removal of a store from the cluster.
//!
//! The cluster runs the drain, so it continues if the command is interrupted or the placement
//! leader changes.

use serde::Serialize;
use tinykv_client::placement::Link;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_placement::view::StoreState;
use tinykv_proto::placement::{DrainRequest, Leaving};

use super::simulate::{Change, forecast};
use super::wait::{DefaultWait, Stage, poll_until_done};
use crate::store_ref::StoreRef;

/// Flags of `store drain`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Drain {
    /// Store id or address
    #[arg(value_name = "STORE")]
    store: StoreRef,
    #[command(flatten)]
    waiting: DefaultWait,
    /// Only show what would move
    #[arg(long)]
    dry_run: bool,
}

/// Flags of `store cancel-drain`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct CancelDrain {
    /// Store id or address
    #[arg(value_name = "STORE")]
    store: StoreRef,
}

/// The progress of a drain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct Progress {
    id: u64,
    state: String,
    is_leaving: bool,
    regions: u32,
    leaders: u32,
    moving: u32,
    moved: u32,
    remaining_ms: Option<u64>,
    blocked_by: Vec<String>,
}

impl Drain {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let id = self.store.id(global).await?;
        if self.dry_run {
            return forecast(global, Change::RemoveStore(id)).await;
        }
        let link = global.link();
        let mut progress = request_drain(&link, id, Leaving::Begin).await?;
        if self.waiting.waits() {
            let not_yet = format!("store {id} has not left");
            let look = async || request_drain(&link, id, Leaving::Look).await;
            let stage = Progress::stage;
            progress =
                poll_until_done(global, &not_yet, "store list", progress, stage, look).await?;
        }
        let sentence = match StoreState::from_name(&progress.state) {
            StoreState::Tombstone => format!("store {id} has left the cluster"),
            _ => format!(
                "store {id} is being drained: {}; see `store list`",
                progress.describe_remaining()
            ),
        };
        global.show(&progress, &sentence);
        Ok(())
    }
}

impl CancelDrain {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let id = self.store.id(global).await?;
        let progress = request_drain(&global.link(), id, Leaving::End).await?;
        let sentence = format!(
            "store {id} stays in the cluster with {} regions, {} of them as leader",
            progress.regions, progress.leaders
        );
        global.show(&progress, &sentence);
        Ok(())
    }
}

impl Progress {
    /// Describes the remaining work, as in "12 regions left (3 as leader, 4 being moved); about 20
    /// s remaining".
    fn describe_remaining(&self) -> String {
        if self.regions == 0 {
            return "no regions left; it leaves the cluster within seconds".to_owned();
        }
        let mut left = format!(
            "{} regions left ({} as leader, {} being moved)",
            self.regions, self.leaders, self.moving
        );
        if let Some(remaining) = self.remaining_ms {
            left.push_str(&format!(
                "; about {} s remaining",
                remaining.div_ceil(1_000)
            ));
        }
        left
    }

    fn stage(&self) -> Stage {
        if StoreState::from_name(&self.state) == StoreState::Tombstone {
            return Stage::Done;
        }
        if !self.is_leaving {
            let sentence = format!(
                "store {} stays in the cluster: its drain was cancelled",
                self.id
            );
            return Stage::Cancelled(sentence);
        }
        Stage::blocked(self.describe_remaining(), &self.blocked_by)
    }
}

async fn request_drain(link: &Link, id: u64, leaving: Leaving) -> Result<Progress, Failure> {
    let request = DrainRequest {
        header: None,
        store_id: id,
        leaving: leaving.into(),
    };
    let answer = link.call_until_answered(request).await?;
    Ok(Progress {
        id,
        state: answer.state,
        is_leaving: answer.is_leaving,
        regions: answer.regions,
        leaders: answer.leaders,
        moving: answer.moving,
        moved: answer.moved,
        remaining_ms: answer.remaining_ms,
        blocked_by: answer.blocked_by,
    })
}
