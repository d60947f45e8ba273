//! `region scatter`: spreads the peers and leaders of regions evenly over the stores.

use std::time::Duration;

use serde::Serialize;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_proto::placement::ScatterRequest;
use tokio::time::Instant;

use super::wait::{Stage, poll_until_done};
use crate::region_ref::RegionRef;

/// Flags of `region scatter`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Scatter {
    #[command(flatten)]
    which: RegionSelector,
    /// Wait until the regions are spread and show the progress, up to --timeout
    #[arg(long)]
    wait: bool,
}

/// The regions to scatter.
#[derive(Clone, Debug, clap::Args)]
#[group(required = true, multiple = false)]
struct RegionSelector {
    /// Region ids, or keys in the regions
    #[arg(value_name = "REGION", value_parser = RegionRef::parse_nonzero)]
    ids: Vec<RegionRef>,
    /// All regions
    #[arg(long)]
    all: bool,
}

/// The progress of a scatter.
#[derive(Clone, Debug, Serialize)]
struct Progress {
    left: u32,
    moving: u32,
    blocked_by: Vec<String>,
    /// Whether the placement leader has changed. A new leader does not know about the scatter.
    #[serde(skip)]
    is_forgotten: bool,
}

impl Scatter {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let began = Instant::now();
        let ids = &RegionRef::ids(&self.which.ids, global).await?;
        let mut progress = request_scatter(global, ids, true, Duration::ZERO).await?;
        if self.wait {
            let look = async || request_scatter(global, ids, false, began.elapsed()).await;
            let not_yet = "the regions are not spread";
            let stage = Progress::stage;
            progress =
                poll_until_done(global, not_yet, "store list", progress, stage, look).await?;
        }
        let sentence = match progress.left {
            0 => "the regions are spread".to_owned(),
            _ => progress.line(),
        };
        global.show(&progress, &sentence);
        Ok(())
    }
}

impl Progress {
    fn line(&self) -> String {
        format!(
            "{} regions left to spread, {} being moved",
            self.left, self.moving
        )
    }

    fn stage(&self) -> Stage {
        if self.is_forgotten {
            let sentence = "placement has a new leader, which does not continue it: run the command \
                            again to spread the remaining regions";
            return Stage::Cancelled(sentence.to_owned());
        }
        match self.left {
            0 => Stage::Done,
            _ => Stage::blocked(self.line(), &self.blocked_by),
        }
    }
}

async fn request_scatter(
    global: &Global,
    ids: &[u64],
    begin: bool,
    since: Duration,
) -> Result<Progress, Failure> {
    let request = ScatterRequest {
        header: None,
        region_ids: ids.to_vec(),
        begin,
    };
    let answer = global.link().call_until_answered(request).await?;
    Ok(Progress {
        left: answer.left,
        moving: answer.moving,
        blocked_by: answer.blocked_by,
        is_forgotten: Duration::from_millis(answer.known_for_ms) < since,
    })
}
