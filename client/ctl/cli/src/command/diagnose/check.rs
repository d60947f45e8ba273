//! `check`: verifies that all replicas of each region hold the same data.
//!
//! Regions are checked one at a time, in key order. The leader's store compares the replicas at one
//! log index and reports each replica's checksum ([`verdict`]). The command fetches ranges
//! and leaders from the placement driver in pages, and again before each retry. The next check starts at
//! the end key of the region just checked, so concurrent splits, merges and leader changes leave no
//! gap. A region that cannot be checked is retried for a while, then reported as unchecked and
//! skipped.

mod verdict;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tinykv_client::placement::Link;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_proto::check::check_client::CheckClient;
use tinykv_proto::check::{CheckRegionRequest, CheckRegionResponse, Refusal};
use tinykv_proto::metapb;
use tinykv_tls::Recipient;
use tokio::time::{Instant, sleep};
use tonic::{Code, Request, Status};

use crate::region_ref::{KindArgs, RegionRef};
use crate::status::{overview_with_regions, request_page};
use verdict::Verdict;

/// Default timeout for one region. It is long because stores read the data slowly, to avoid
/// delaying other requests.
const REGION_TIMEOUT: Duration = Duration::from_mins(2);
/// Maximum time to retry a check while the region is moving or its store is busy.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay between retries.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Flags of `check`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
Stores compute the checksum of every replica at the same index of the region's log, in the background: \
reads and writes continue. --timeout is the time for one region [default: 120]. Exit codes: 0 all \
replicas are equal; 1 some differ or could not be checked; 2 unreachable.")]
pub(crate) struct Check {
    /// Region ids, or keys in the regions [default: all regions]
    #[arg(
        value_name = "REGION",
        conflicts_with_all = ["all", "from", "to"]
    )]
    ids: Vec<RegionRef>,
    /// Check all regions
    #[arg(long, conflicts_with_all = ["from", "to"])]
    all: bool,
    /// Start at the region that contains this key, in the format of --format
    #[arg(long, value_name = "KEY")]
    from: Option<String>,
    /// Check only regions with keys below this one
    #[arg(long, value_name = "KEY")]
    to: Option<String>,
    #[command(flatten)]
    kind: KindArgs,
}

/// A region's current metadata and the address of its leader.
struct RegionLocation {
    region: metapb::Region,
    /// `None` while there is no leader.
    leader: Option<String>,
}

/// Finds regions. Each answer of placement costs it a pass over all regions, so one serves many checks.
struct Locator {
    link: Link,
    /// The unused regions of the last page, by their first keys.
    ahead: BTreeMap<Bytes, RegionLocation>,
}

impl Check {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let mut found = Vec::new();
        let walked = self.check_regions(global, &mut found).await;
        // Print the regions checked so far, even if the walk failed.
        if !found.is_empty() || walked.is_ok() {
            verdict::print(global.output(), &found);
        }
        walked?;
        if found.iter().all(Verdict::is_equal) {
            Ok(())
        } else {
            Err(Failure::Quiet)
        }
    }

    async fn check_regions(
        &self,
        global: &Global,
        found: &mut Vec<Verdict>,
    ) -> Result<(), Failure> {
        let mut locator = Locator {
            link: global.link(),
            ahead: BTreeMap::new(),
        };
        let finder = self.kind.finder(global).await?;
        if !self.ids.is_empty() {
            let mut ids = Vec::new();
            for region in &self.ids {
                ids.extend(finder.ids_to_show(region).await?);
            }
            for (id, start) in start_keys(&locator.link, &ids).await? {
                found.push(check(global, &mut locator, &start, Some(id)).await?.0);
            }
            return Ok(());
        }
        let key =
            |text: &Option<String>| text.as_deref().map(|key| global.parse_key(key)).transpose();
        let (from, to) = (key(&self.from)?.unwrap_or_default(), key(&self.to)?);
        if to.as_ref().is_some_and(|to| *to <= from) {
            let sentence = "the range is empty: --from must be below --to";
            return Err(Failure::Refused(sentence.to_owned()));
        }
        // The keys of each kind are one range of routing keys. The ranges may overlap.
        let mut spans = Vec::from_iter(finder.admin.key_sets(finder.kind).into_iter().map(|set| {
            let mut span = set.surroundings(&from, &[]);
            if let Some(to) = &to {
                span.end = set.cut_before(to).into_bytes();
            }
            span
        }));
        spans.sort();
        let mut checked_below = Bytes::new();
        for span in spans {
            let mut start = checked_below.clone().max(Bytes::from(span.start));
            while span.end.is_empty() || start < span.end {
                let (verdict, end) = check(global, &mut locator, &start, None).await?;
                found.push(verdict);
                if end.is_empty() {
                    return Ok(());
                }
                checked_below.clone_from(&end);
                start = end;
            }
        }
        Ok(())
    }
}

/// Returns the start key of each region in `ids`. Fails on an unknown id, before any region is
/// checked.
async fn start_keys(link: &Link, ids: &[u64]) -> Result<Vec<(u64, Bytes)>, Failure> {
    let regions = overview_with_regions(link).await?.region_list;
    let start = |id: &u64| {
        let region = regions.iter().find(|region| region.id == *id);
        let missing = || Failure::Refused(format!("there is no region {id}; see `region list`"));
        Ok((*id, region.ok_or_else(missing)?.start.clone()))
    };
    ids.iter().map(start).collect()
}

/// Checks the region that contains the routing key `start`, and returns the verdict and the
/// region's end key. If that region is not `wanted`, reports `wanted` as merged.
async fn check(
    global: &Global,
    locator: &mut Locator,
    start: &Bytes,
    wanted: Option<u64>,
) -> Result<(Verdict, Bytes), Failure> {
    let until = Instant::now() + RETRY_TIMEOUT;
    loop {
        let RegionLocation { region, leader } = locator.locate(start).await?;
        if let Some(id) = wanted
            && id != region.id
        {
            let problem = format!("it was merged: its keys belong to region {} now", region.id);
            return Ok((Verdict::unchecked(id, problem), region.end_key));
        }
        let answer = match leader {
            None => Err(Status::unavailable("it has no leader")),
            Some(address) => {
                request_check(global, locator.link.cluster_id(), &address, region.id).await
            }
        };
        let problem = match answer {
            Ok(answer) if answer.refusal() == Refusal::None => {
                let end = answer.end_key.clone();
                return Ok((Verdict::of(region.id, answer), end));
            }
            Ok(refused) => refused.error,
            Err(status) if is_refusal(&status) => {
                return Err(Failure::Refused(status.message().to_owned()));
            }
            Err(status) => status.message().to_owned(),
        };
        if Instant::now() >= until {
            return Ok((Verdict::unchecked(region.id, problem), region.end_key));
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Returns whether the caller is refused, which no retry and no other region can change.
fn is_refusal(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::PermissionDenied | Code::Unauthenticated
    )
}

impl Locator {
    /// Returns the region that contains `start`. A second call with the same key asks placement again.
    async fn locate(&mut self, start: &Bytes) -> Result<RegionLocation, Failure> {
        if let Some(location) = self.ahead.remove(start) {
            return Ok(location);
        }
        let page = request_page(&self.link, start).await?;
        let stores = page.stores.into_iter().filter_map(|known| known.store);
        let addresses: BTreeMap<u64, String> = stores.map(|it| (it.id, it.address)).collect();
        let mut locations = page.regions.into_iter().filter_map(|known| {
            let leader = known.leader.and_then(|it| addresses.get(&it.store_id));
            Some(RegionLocation {
                region: known.region?,
                leader: leader.cloned(),
            })
        });
        let first = locations.next();
        self.ahead = locations
            .map(|it| (it.region.start_key.clone(), it))
            .collect();
        first.ok_or_else(|| {
            let sentence = "the placement driver does not know all regions yet; try again";
            Failure::Refused(sentence.to_owned())
        })
    }
}

async fn request_check(
    global: &Global,
    cluster: u64,
    address: &str,
    region: u64,
) -> Result<CheckRegionResponse, Status> {
    let unreachable = |error| {
        Status::unavailable(format!(
            "the store of its leader, at {address}, cannot be reached: {error}"
        ))
    };
    let channel = global.credentials.for_long_calls().open_channel(address);
    let channel = channel.await.map_err(unreachable)?;
    let recipient = Recipient::Store {
        cluster,
        store: None,
    };
    let mut request = Request::new(CheckRegionRequest { region_id: region });
    request.set_timeout(global.timeout.unwrap_or(REGION_TIMEOUT));
    let answer = CheckClient::new(channel.to(recipient))
        .check_region(request)
        .await?;
    Ok(answer.into_inner())
}
