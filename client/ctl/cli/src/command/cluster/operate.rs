//! `region merge | transfer-leader | add-peer | remove-peer | move`: requests region
//! changes from the placement driver.
//!
//! The placement driver turns each request into an operator with a list of steps. Without `--wait`,
//! the command exits once the operator is admitted. With `--wait`, it prints each step to standard
//! error as the step starts, and finally the resulting state or the reason for failure. Rejections
//! from the placement driver are printed verbatim. A goal that is already met needs no operator.

use std::cell::Cell;
use std::time::Duration;

use serde::Serialize;
use tinykv_client::admin::{Admin, REPORT_WAIT_MAX};
use tinykv_client::routing::RegionId;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output;
use tinykv_keys::cluster_version::PINS_FROM;
use tinykv_proto::placement::add_operator_request::Action;
use tinykv_proto::placement::{
    AddOperatorRequest, AddPeerOn, MergeInto, MovePeer, OperatorStatus, RemovePeerFrom,
    TransferLeaderTo,
};
use tokio::time::Instant;

use super::pins;
use super::simulate::{Change, forecast};
use crate::region_ref::{Finder, KindArgs, Named, RegionRef};
use crate::status::{Operator, Region};
use crate::store_ref::StoreRef;

/// Maximum time to wait for another operator on the region, such as a leader transfer for balance, without
/// `--wait`.
const BUSY_WAIT_MAX: Duration = Duration::from_secs(5);

/// The target region, selected by id or by key.
#[derive(Clone, Debug, clap::Args)]
#[group(required = true, multiple = false)]
pub(crate) struct RegionSelector {
    /// Region id, or a key in the region; digits alone are an id, unless a flag gives the kind of the keys
    #[arg(value_name = "REGION")]
    id: Option<RegionRef>,
    /// The region that holds this key, in the format of --format
    #[arg(long, value_name = "KEY")]
    key: Option<String>,
}

/// The `--wait` and `--dry-run` flags.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct WaitArgs {
    /// Wait until the operator finishes and show its steps, up to --timeout
    #[arg(long)]
    pub(super) wait: bool,
    /// Only show the steps
    #[arg(long)]
    pub(super) dry_run: bool,
}

/// The flag `--no-pin`.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub(crate) struct PinArgs {
    /// Let the scheduler undo the change; otherwise it stays until `region unpin`
    #[arg(long)]
    pub(super) no_pin: bool,
}

/// Flags of `region merge`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
The peers of SOURCE move to the stores of TARGET first. Then TARGET takes over the keys, and SOURCE no \
longer exists. Both regions stay available, except SOURCE for a moment at the end. The merge releases the pin \
of the bound that it removes.")]
pub(crate) struct Merge {
    /// Region that ceases to exist: its id, or a key in it
    #[arg(value_name = "SOURCE")]
    source: RegionRef,
    /// Adjacent region that takes over its keys
    #[arg(value_name = "TARGET")]
    target: RegionRef,
    #[command(flatten)]
    kind: KindArgs,
    #[command(flatten)]
    waiting: WaitArgs,
}

/// Flags of `region transfer-leader`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct TransferLeader {
    #[command(flatten)]
    which: RegionSelector,
    #[command(flatten)]
    kind: KindArgs,
    /// Store of the new leader
    #[arg(long, value_name = "STORE")]
    to: StoreRef,
    #[command(flatten)]
    pinning: PinArgs,
    #[command(flatten)]
    waiting: WaitArgs,
}

/// Flags of `region add-peer` and `region remove-peer`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PeerArgs {
    #[command(flatten)]
    which: RegionSelector,
    #[command(flatten)]
    kind: KindArgs,
    /// Store of the peer
    #[arg(long, value_name = "STORE")]
    store: StoreRef,
    #[command(flatten)]
    waiting: WaitArgs,
}

/// Flags of `region move`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Move {
    #[command(flatten)]
    which: RegionSelector,
    #[command(flatten)]
    kind: KindArgs,
    /// Store to move the peer from, by id or address [default: placement chooses]
    #[arg(long, value_name = "STORE", value_parser = StoreRef::parse_nonzero)]
    from: Option<StoreRef>,
    /// Store to move the peer to and pin it on, by id or address [default: placement chooses, and pins
    /// nothing]
    #[arg(long, value_name = "STORE", value_parser = StoreRef::parse_nonzero)]
    to: Option<StoreRef>,
    #[command(flatten)]
    pinning: PinArgs,
    #[command(flatten)]
    waiting: WaitArgs,
}

/// Submits a command's changes, and prints their results.
pub(super) struct Submitter<'a> {
    pub(super) global: &'a Global,
    pub(super) admin: Admin,
    pub(super) waiting: WaitArgs,
    /// The time that the command may still wait for reports of changed regions. All its operators share it, or
    /// a lagging store would delay a long split once for each.
    report_patience: Cell<Duration>,
}

/// The regions that show the result of an operator.
#[derive(Clone, Copy, Debug)]
pub(super) struct Affected<'a> {
    /// The first region.
    pub(super) id: u64,
    /// Its start, if that is known.
    pub(super) start: Option<&'a [u8]>,
    /// The number of regions from it on.
    pub(super) count: usize,
}

/// The output of a command that has reached its goal.
#[derive(Debug, Serialize)]
struct OperatorResult<'a> {
    /// `None` if the goal was already met.
    operator: Option<Operator>,
    /// The region's resulting state or, after a split, all resulting regions.
    regions: &'a [Region],
}

impl Merge {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let finder = self.kind.finder(global).await?;
        let target_region_id = finder.id(&self.target).await?;
        let source = finder.id(&self.source).await?;
        let submitter = Submitter::new(&finder, self.waiting, PinArgs::default());
        let has_key = [&self.source, &self.target]
            .iter()
            .any(|it| matches!(finder.named(it), Ok(Named::Key(_))));
        if source == target_region_id && has_key {
            return submitter.report_met(source).await;
        }
        submitter
            .submit(source, Action::Merge(MergeInto { target_region_id }))
            .await
    }
}

impl TransferLeader {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let store_id = self.to.id(global).await?;
        let action = Action::TransferLeader(TransferLeaderTo { store_id });
        let finder = self.kind.finder(global).await?;
        let submitter = Submitter::new(&finder, self.waiting, self.pinning);
        submitter
            .submit_all(self.which.ids(&finder).await?, action)
            .await
    }
}

impl PeerArgs {
    pub(crate) async fn add(self, global: &Global) -> Result<(), Failure> {
        let store_id = self.store.id(global).await?;
        self.run(global, Action::AddPeer(AddPeerOn { store_id }))
            .await
    }

    pub(crate) async fn remove(self, global: &Global) -> Result<(), Failure> {
        let store_id = self.store.id(global).await?;
        self.run(global, Action::RemovePeer(RemovePeerFrom { store_id }))
            .await
    }

    async fn run(self, global: &Global, action: Action) -> Result<(), Failure> {
        let finder = self.kind.finder(global).await?;
        let submitter = Submitter::new(&finder, self.waiting, PinArgs::default());
        submitter
            .submit_all(self.which.ids(&finder).await?, action)
            .await
    }
}

impl Move {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let id = async |store: Option<StoreRef>| match store {
            Some(store) => store.id(global).await,
            None => Ok(0),
        };
        let action = Action::MovePeer(MovePeer {
            from_store_id: id(self.from).await?,
            to_store_id: id(self.to).await?,
        });
        let finder = self.kind.finder(global).await?;
        let submitter = Submitter::new(&finder, self.waiting, self.pinning);
        submitter
            .submit_all(self.which.ids(&finder).await?, action)
            .await
    }
}

impl RegionSelector {
    async fn ids(self, finder: &Finder<'_>) -> Result<Vec<u64>, Failure> {
        let key = RegionRef::Key(self.key.unwrap_or_default());
        finder.ids(&self.id.unwrap_or(key)).await
    }
}

impl<'a> Submitter<'a> {
    pub(super) fn new(finder: &Finder<'a>, waiting: WaitArgs, pinning: PinArgs) -> Submitter<'a> {
        let mut admin = finder.admin.clone();
        if pinning.no_pin {
            admin = admin.without_pins();
        }
        if !waiting.wait {
            admin = admin.with_busy_limit(BUSY_WAIT_MAX);
        }
        Submitter {
            global: finder.global,
            admin,
            waiting,
            report_patience: Cell::new(REPORT_WAIT_MAX),
        }
    }

    async fn submit_all(&self, ids: Vec<u64>, action: Action) -> Result<(), Failure> {
        for id in ids {
            self.submit(id, action.clone()).await?;
        }
        Ok(())
    }

    /// Submits the change of one region that leaves one region and, with `--wait`, waits for it.
    async fn submit(&self, region_id: u64, action: Action) -> Result<(), Failure> {
        let request = request(region_id, action.clone());
        if self.waiting.dry_run {
            return forecast(self.global, Change::Operator(request)).await;
        }
        let pinned = pins::of_region(&self.admin, region_id).await?;
        let admission = self.admin.start(request).await?;
        if let Some(before) = pinned.filter(|it| !it.stores.is_empty() || it.leader.is_some()) {
            let after = pins::of_region(&self.admin, region_id).await?;
            pins::note_released_stores(region_id, &before, after.as_ref());
        }
        if admission.lacks_pin {
            warn_unpinned();
        }
        let Some(begun) = admission.operator else {
            return self.report_met(region_id).await;
        };
        let id = match &action {
            Action::Merge(merge) => merge.target_region_id,
            _ => region_id,
        };
        self.report(begun, &action, Affected::one(id)).await
    }

    /// Prints that an operator has started or, with `--wait`, its result.
    pub(super) async fn report(
        &self,
        begun: OperatorStatus,
        action: &Action,
        affected: Affected<'_>,
    ) -> Result<(), Failure> {
        if !self.waiting.wait {
            let sentence = format!(
                "operator {} has started: {} of region {}; see `operator list`",
                begun.id, begun.kind, begun.region_id
            );
            self.global.show(&Operator::of(&begun), &sentence);
            return Ok(());
        }
        let ended = self.admin.wait_for(begun, step_printer()).await?;
        let regions = self.regions(affected).await?;
        let sentence = describe_result(ended.region_id, action, &regions);
        let result = OperatorResult {
            operator: Some(Operator::of(&ended)),
            regions: &regions,
        };
        self.global.show(&result, &sentence);
        Ok(())
    }

    /// Prints that a region is as the command wants it.
    async fn report_met(&self, id: u64) -> Result<(), Failure> {
        let regions = self.regions(Affected::one(id)).await?;
        let stores = regions.first().map(Region::peers_line).unwrap_or_default();
        let result = OperatorResult {
            operator: None,
            regions: &regions,
        };
        let sentence = format!("the goal is already met: region {id} is on stores {stores}");
        self.global.show(&result, &sentence);
        Ok(())
    }

    async fn regions(&self, affected: Affected<'_>) -> Result<Vec<Region>, Failure> {
        let Affected { id, start, count } = affected;
        let (began, patience) = (Instant::now(), self.report_patience.get());
        let regions = self
            .admin
            .settled(RegionId(id), start, count, patience)
            .await?;
        self.report_patience
            .set(patience.saturating_sub(began.elapsed()));
        Ok(regions.iter().map(Region::of).collect())
    }
}

impl Affected<'_> {
    fn one(id: u64) -> Affected<'static> {
        Affected {
            id,
            start: None,
            count: 1,
        }
    }
}

/// Returns the request for an action on a region.
pub(super) fn request(region_id: u64, action: Action) -> AddOperatorRequest {
    AddOperatorRequest {
        region_id,
        action: Some(action),
        ..AddOperatorRequest::default()
    }
}

/// Warns that the cluster's version has no pins.
pub(super) fn warn_unpinned() {
    output::print_note(&format!(
        "warning: the scheduler may undo this change, because pins need cluster version {PINS_FROM}; see `status`"
    ));
}

/// Returns a function that prints each step of an operator once, as it starts.
fn step_printer() -> impl FnMut(&OperatorStatus) {
    let mut shown = 0;
    move |operator| {
        let count = operator.steps.len();
        let reached = match operator.state.as_str() {
            "running" => operator.step as usize + 1,
            _ => count,
        };
        for (at, step) in operator.steps.iter().enumerate().take(reached).skip(shown) {
            output::print_note(&format!("step {} of {count}: {step}", at + 1));
        }
        shown = reached.max(shown);
    }
}

/// Returns a one-line description of the state after the operator finished.
fn describe_result(id: u64, action: &Action, regions: &[Region]) -> String {
    let Some(region) = regions.first() else {
        return format!("region {id} does not exist any more");
    };
    match (action, regions) {
        (Action::Split(_), [left, right]) => format!(
            "split region {id} success, left: {}, right: {}",
            left.id, right.id
        ),
        (Action::Split(_), parts) => {
            let ids: Vec<String> = parts.iter().map(|part| part.id.to_string()).collect();
            format!("split region {id} success, parts: {}", ids.join(", "))
        }
        (Action::Merge(_), _) => format!(
            "region {id} is merged into region {}, which is on stores {}",
            region.id,
            region.peers_line()
        ),
        (Action::TransferLeader(_), _) => {
            let leader = region.leader.as_ref();
            let from = leader.map_or("no store at the moment".to_owned(), |peer| {
                format!("store {}", peer.store_id)
            });
            format!("the leader of region {id} is on {from}")
        }
        _ => format!("region {id} is on stores {}", region.peers_line()),
    }
}
