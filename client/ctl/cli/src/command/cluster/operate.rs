//! `region merge | transfer-leader | add-peer | remove-peer | move`: requests region
//! changes from the placement driver.
//!
//! The placement driver turns each request into an operator with a list of steps. Without `--wait`,
//! the command exits once the operator is admitted. With `--wait`, it prints each step to standard
//! error as the step starts, and finally the resulting state or the reason for failure. Rejections
//! from the placement driver are printed verbatim.

use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use tinykv_client::placement::{CallError, Link};
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output;
use tinykv_placement::view::StoreState;
use tinykv_proto::pdpb::ErrorType;
use tinykv_proto::placement::add_operator_request::Action;
use tinykv_proto::placement::{
    AddOperatorRequest, AddPeerOn, ListOperatorsRequest, MergeInto, MovePeer, RemovePeerFrom,
    TransferLeaderTo,
};
use tokio::time::{Instant, sleep};

use super::operator;
use super::simulate::{Change, forecast};
use crate::region_ref::RegionRef;
use crate::status::{Operator, Overview, Peer, Region, overview_with_regions, request_page};
use crate::store_ref::StoreRef;

/// Polling interval for an operator's state.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum time to wait for another operator on the region, such as a leader transfer for balance.
const BUSY_WAIT_MAX: Duration = Duration::from_secs(5);

/// Maximum time to wait for the resulting regions' leaders to report all their replicas.
const REPORT_WAIT_MAX: Duration = Duration::from_secs(10);

/// The target region, selected by id or by key.
#[derive(Clone, Debug, clap::Args)]
#[group(required = true, multiple = false)]
pub(crate) struct RegionSelector {
    /// Region id, or a key in the region; digits alone are an id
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

/// Flags of `region merge`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
The peers of SOURCE move to the stores of TARGET first. Then TARGET takes over the keys, and SOURCE no \
longer exists. Both regions stay available, except SOURCE for a moment at the end.")]
pub(crate) struct Merge {
    /// Region that ceases to exist: its id, or a key in it
    #[arg(value_name = "SOURCE")]
    source: RegionRef,
    /// Adjacent region that takes over its keys
    #[arg(value_name = "TARGET")]
    target: RegionRef,
    #[command(flatten)]
    waiting: WaitArgs,
}

/// Flags of `region transfer-leader`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct TransferLeader {
    #[command(flatten)]
    which: RegionSelector,
    /// Store of the new leader
    #[arg(long, value_name = "STORE")]
    to: StoreRef,
    #[command(flatten)]
    waiting: WaitArgs,
}

/// Flags of `region add-peer` and `region remove-peer`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PeerArgs {
    #[command(flatten)]
    which: RegionSelector,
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
    /// Store to move the peer from, by id or address [default: placement chooses]
    #[arg(long, value_name = "STORE", value_parser = StoreRef::parse_nonzero)]
    from: Option<StoreRef>,
    /// Store to move the peer to, by id or address [default: placement chooses]
    #[arg(long, value_name = "STORE", value_parser = StoreRef::parse_nonzero)]
    to: Option<StoreRef>,
    #[command(flatten)]
    waiting: WaitArgs,
}

/// The output of a command run with `--wait`.
#[derive(Debug, Serialize)]
struct OperatorResult<'a> {
    operator: &'a Operator,
    /// The region's resulting state or, after a split, all resulting regions.
    regions: &'a [Region],
}

impl Merge {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let target_region_id = self.target.id(global).await?;
        let request = AddOperatorRequest {
            region_id: self.source.id(global).await?,
            action: Some(Action::Merge(MergeInto { target_region_id })),
            ..AddOperatorRequest::default()
        };
        submit(global, request, self.waiting).await
    }
}

impl TransferLeader {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let store_id = self.to.id(global).await?;
        let action = Action::TransferLeader(TransferLeaderTo { store_id });
        self.which.submit(global, action, self.waiting).await
    }
}

impl PeerArgs {
    pub(crate) async fn add(self, global: &Global) -> Result<(), Failure> {
        let store_id = self.store.id(global).await?;
        let action = Action::AddPeer(AddPeerOn { store_id });
        self.which.submit(global, action, self.waiting).await
    }

    pub(crate) async fn remove(self, global: &Global) -> Result<(), Failure> {
        let store_id = self.store.id(global).await?;
        let action = Action::RemovePeer(RemovePeerFrom { store_id });
        self.which.submit(global, action, self.waiting).await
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
        self.which.submit(global, action, self.waiting).await
    }
}

impl RegionSelector {
    async fn submit(
        self,
        global: &Global,
        action: Action,
        waiting: WaitArgs,
    ) -> Result<(), Failure> {
        let region = self
            .id
            .unwrap_or(RegionRef::Key(self.key.unwrap_or_default()));
        let region_id = region.id(global).await?;
        let request = AddOperatorRequest {
            region_id,
            action: Some(action),
            ..AddOperatorRequest::default()
        };
        submit(global, request, waiting).await
    }
}

/// Submits an operator request and, with `--wait`, waits for the operator to finish.
pub(super) async fn submit(
    global: &Global,
    request: AddOperatorRequest,
    waiting: WaitArgs,
) -> Result<(), Failure> {
    if waiting.dry_run {
        return forecast(global, Change::Operator(request)).await;
    }
    let begun = start(global, &request).await?;
    report(global, &request, begun, None, waiting).await
}

/// Starts an operator, once the region has no other.
pub(super) async fn start(
    global: &Global,
    request: &AddOperatorRequest,
) -> Result<Operator, Failure> {
    let link = global.link();
    let until = Instant::now() + BUSY_WAIT_MAX;
    loop {
        match link.call_until_answered(request.clone()).await {
            Err(CallError::Refused {
                kind: ErrorType::DuplicatedEntry,
                ..
            }) if Instant::now() < until => sleep(POLL_INTERVAL).await,
            answer => return Ok(Operator::of(&answer?.operator.unwrap_or_default())),
        }
    }
}

/// Waits for an operator to finish, and fails unless it has succeeded.
pub(super) async fn wait_for_success(
    global: &Global,
    begun: Operator,
) -> Result<Operator, Failure> {
    let ended = wait_for_operator(&global.link(), begun, global.timeout).await?;
    if ended.state != "success" {
        return Err(Failure::Refused(format!(
            "operator {} ({} of region {}) ended with {}: {}",
            ended.id, ended.kind, ended.region_id, ended.state, ended.outcome
        )));
    }
    Ok(ended)
}

/// Prints that an operator has started or, with `--wait`, its result. `start` is the first key of its
/// region, if that is known.
pub(super) async fn report(
    global: &Global,
    request: &AddOperatorRequest,
    begun: Operator,
    start: Option<&Bytes>,
    waiting: WaitArgs,
) -> Result<(), Failure> {
    if !waiting.wait {
        let sentence = format!(
            "operator {} has started: {} of region {}; see `operator list`",
            begun.id, begun.kind, begun.region_id
        );
        global.show(&begun, &sentence);
        return Ok(());
    }
    let ended = wait_for_success(global, begun).await?;
    let (id, parts) = match &request.action {
        Some(Action::Split(split)) => (ended.region_id, split.keys.len().max(1) + 1),
        Some(Action::Merge(merge)) => (merge.target_region_id, 1),
        _ => (ended.region_id, 1),
    };
    let regions = resulting_regions(&global.link(), id, start, parts).await?;
    let sentence = describe_result(&ended, &request.action, &regions);
    let done = OperatorResult {
        operator: &ended,
        regions: &regions,
    };
    global.show(&done, &sentence);
    Ok(())
}

/// Returns `count` regions from region `id` on, once their voters on running stores have caught up.
async fn resulting_regions(
    link: &Link,
    id: u64,
    start: Option<&Bytes>,
    count: usize,
) -> Result<Vec<Region>, Failure> {
    let until = Instant::now() + REPORT_WAIT_MAX;
    loop {
        let overview = match start {
            Some(start) => Overview::of(&request_page(link, start).await?),
            None => overview_with_regions(link).await?,
        };
        let regions = overview
            .region_list
            .into_iter()
            .skip_while(|it| it.id != id);
        let regions = Vec::from_iter(regions.take(count));
        let is_running = |peer: &Peer| {
            overview
                .stores
                .iter()
                .any(|it| it.id == peer.store_id && StoreState::from_name(&it.state).is_running())
        };
        let is_reported = |region: &Region| {
            let mut awaited = region.peers.iter().filter(|it| is_running(it));
            region.leader.is_some()
                && awaited.all(|it| it.role == "learner" || !region.pending_peers.contains(&it.id))
        };
        if regions.iter().all(is_reported) || Instant::now() >= until {
            return Ok(regions);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits for an operator to finish, printing each step as it starts.
async fn wait_for_operator(
    link: &Link,
    begun: Operator,
    patience: Option<Duration>,
) -> Result<Operator, Failure> {
    let (began, id) = (Instant::now(), begun.id);
    let mut operator = begun;
    let (mut shown, mut pause) = (0, Duration::ZERO);
    loop {
        let is_running = operator.state == "running";
        let reached = if is_running {
            operator.step_index as usize + 1
        } else {
            operator.steps.len()
        };
        let steps = operator.steps.iter().enumerate();
        for (at, step) in steps.take(reached).skip(shown) {
            let count = operator.steps.len();
            output::print_note(&format!("step {} of {count}: {step}", at + 1));
        }
        shown = shown.max(reached);
        if !is_running {
            return Ok(operator);
        }
        if patience.is_some_and(|patience| began.elapsed() >= patience) {
            return Err(Failure::Unreachable(format!(
                "operator {id} is not done after {:.1?}, at step {shown} of {}: {}; it continues, see \
                 `operator list`",
                began.elapsed(),
                operator.steps.len(),
                operator.step
            )));
        }
        // Of many operators that began together, most have ended when their turn comes.
        sleep(pause).await;
        pause = (pause * 2).clamp(POLL_INTERVAL / 8, POLL_INTERVAL);
        let request = ListOperatorsRequest {
            operator_id: id,
            with_ended: true,
            ..ListOperatorsRequest::default()
        };
        let unknown = |what: &str| {
            Failure::Unreachable(format!(
                "the outcome of operator {id} is unknown ({what}); see `region show {}`",
                operator.region_id
            ))
        };
        operator = match operator::list(link, request).await {
            Ok(found) => found
                .into_iter()
                .next()
                .ok_or_else(|| unknown("it is not listed"))?,
            // A new placement leader does not know the previous leader's operators.
            Err(Failure::Refused(sentence)) => return Err(unknown(&sentence)),
            Err(other) => return Err(other),
        };
    }
}

/// Returns a one-line description of the state after the operator finished.
fn describe_result(ended: &Operator, action: &Option<Action>, regions: &[Region]) -> String {
    let id = ended.region_id;
    let Some(region) = regions.first() else {
        return format!("region {id} does not exist any more");
    };
    match (action, regions) {
        (Some(Action::Split(_)), [left, right]) => format!(
            "split region {id} success, left: {}, right: {}",
            left.id, right.id
        ),
        (Some(Action::Split(_)), parts) => {
            let ids: Vec<String> = parts.iter().map(|part| part.id.to_string()).collect();
            format!("split region {id} success, parts: {}", ids.join(", "))
        }
        (Some(Action::Merge(_)), _) => format!(
            "region {id} is merged into region {}, which is on stores {}",
            region.id,
            region.peers_line()
        ),
        (Some(Action::TransferLeader(_)), _) => {
            let leader = region.leader.as_ref();
            let from = leader.map_or("no store at the moment".to_owned(), |peer| {
                format!("store {}", peer.store_id)
            });
            format!("the leader of region {id} is on {from}")
        }
        _ => format!("region {id} is on stores {}", region.peers_line()),
    }
}
