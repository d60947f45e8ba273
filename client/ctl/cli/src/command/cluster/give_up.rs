//! `region give-up`: replaces regions without a good replica by empty ones.

use std::time::Duration;

use serde::Serialize;
use tinykv_client::placement::Link;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output::{self, Output, format_count};
use tinykv_offline::Recovery;
use tinykv_proto::pdpb::GetRegionByIdRequest;
use tinykv_proto::placement::{GiveUpRequest, LostRange};
use tinykv_records::text::KeyRange;

use super::recover::{confirm, format_stores};
use super::wait::{Stage, poll_until_done};

/// Time after which a replacement that has not happened is reported as stopped. It takes two heartbeats.
const REPLACEMENT_TIME_MAX: Duration = Duration::from_mins(1);

/// The error after that time.
const STOPPED: &str = "the new regions have not appeared: a store has a replica that the plan \
    lacked, or placement's leader has changed; see `status`, and run the command again";

#[derive(Debug, clap::Args)]
#[command(after_help = "\
The keys of these regions are deleted permanently, and their silent stores are drained. Try everything else \
first: start those stores, use `recover` if a good replica is left, and save readable keys with `export`. \
Afterwards, `restore` brings back the keys of a backup.

The plan is shown before anything is changed. If the command is interrupted, run it again.")]
pub(crate) struct GiveUp {
    /// Ids of regions without a leader or a good replica [default: all keys without a good replica]
    regions: Vec<u64>,
    /// Execute the plan without asking for confirmation
    #[arg(long)]
    yes: bool,
}

/// The keys that placement would give up.
#[derive(Debug, Default)]
pub(super) struct LossPlan {
    request: GiveUpRequest,
}

/// One range of a plan.
#[derive(Debug, Serialize)]
pub(super) struct LostRow {
    /// `None` if the keys have no region.
    id: Option<u64>,
    #[serde(flatten)]
    keys: KeyRange,
    silent_stores: Vec<u64>,
    damaged_stores: Vec<u64>,
    other_stores: Vec<u64>,
}

impl GiveUp {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let link = global.link();
        let request = GiveUpRequest {
            region_ids: self.regions,
            ..GiveUpRequest::default()
        };
        let plan = LossPlan::fetch(&link, request).await?;
        let rows = plan.rows();
        let outcome = |new: &[u64]| serde_json::json!({"given_up": !new.is_empty(), "regions": rows, "new_regions": new});
        if rows.is_empty() {
            global.show(
                &outcome(&[]),
                "every key has a good replica: nothing is given up",
            );
            return Ok(());
        }
        if global.output() == Output::Table {
            rows.iter().for_each(LostRow::print);
        }
        if !self.yes && !confirm("delete", "give up these keys permanently") {
            if global.output() == Output::Json {
                output::print_json(&outcome(&[]));
            }
            return Err(Failure::Refused(
                "nothing was changed; give --yes to execute this plan".to_owned(),
            ));
        }
        let new = plan.execute(&link).await?;
        await_regions(&link, &new, global).await?;
        let regions = format_count(new.len() as u64, "empty region");
        global.show(
            &outcome(&new),
            &format!("done: the keys are served again, by {regions}"),
        );
        Ok(())
    }
}

impl LossPlan {
    /// Asks placement for the plan of `request`, and changes nothing.
    pub(super) async fn fetch(
        link: &Link,
        mut request: GiveUpRequest,
    ) -> Result<LossPlan, Failure> {
        request.confirmed = link.call_until_answered(request.clone()).await?.ranges;
        Ok(LossPlan { request })
    }

    /// Leaves out the ranges of which a recovery has found a replica.
    pub(super) fn without(mut self, found: &Recovery) -> LossPlan {
        self.request
            .confirmed
            .retain(|it| !found.has_keys(&it.start_key, &it.end_key));
        self
    }

    pub(super) fn rows(&self) -> Vec<LostRow> {
        self.request.confirmed.iter().map(LostRow::of).collect()
    }

    /// Begins the replacements, and returns the ids of the new regions.
    pub(super) async fn execute(self, link: &Link) -> Result<Vec<u64>, Failure> {
        Ok(link.call_until_answered(self.request).await?.new_region_ids)
    }
}

impl LostRow {
    fn of(range: &LostRange) -> LostRow {
        LostRow {
            id: Some(range.region_id).filter(|id| *id != 0),
            keys: KeyRange::new(&range.start_key, &range.end_key),
            silent_stores: range.silent_store_ids.clone(),
            damaged_stores: range.damaged_store_ids.clone(),
            other_stores: range.other_store_ids.clone(),
        }
    }

    pub(super) fn print(&self) {
        let mut line = match self.id {
            Some(id) => format!("region {id} ({}) is replaced by an empty one", self.keys),
            None => format!(
                "{}, which no store has reported, get an empty region",
                self.keys
            ),
        };
        for (stores, what) in [
            (
                &self.silent_stores,
                "silent stores, which are drained and must not be started again",
            ),
            (
                &self.damaged_stores,
                "damaged replicas, whose readable keys are lost too",
            ),
            (
                &self.other_stores,
                "replicas that may be good, from which `recover` could continue",
            ),
        ] {
            if !stores.is_empty() {
                line += &format!("; {what}: {}", format_stores(stores));
            }
        }
        output::print_line(&line);
    }
}

/// Waits until leaders have reported all these regions.
async fn await_regions(link: &Link, ids: &[u64], global: &Global) -> Result<(), Failure> {
    let began = tokio::time::Instant::now();
    let count_missing = async || {
        let mut missing = 0;
        for id in ids {
            let request = GetRegionByIdRequest {
                region_id: *id,
                ..GetRegionByIdRequest::default()
            };
            missing += u64::from(
                link.call(request)
                    .await
                    .ok()
                    .and_then(|it| it.region)
                    .is_none(),
            );
        }
        Ok(missing)
    };
    let stage = |missing: &u64| match missing {
        0 => Stage::Done,
        _ if began.elapsed() > REPLACEMENT_TIME_MAX => Stage::Cancelled(STOPPED.to_owned()),
        _ => {
            let regions = format_count(*missing, "new region");
            Stage::InProgress(vec![format!("waiting for {regions}")])
        }
    };
    let all = ids.len() as u64;
    poll_until_done(
        global,
        "the keys are not replaced",
        "status",
        all,
        stage,
        count_missing,
    )
    .await
    .map(drop)
}
