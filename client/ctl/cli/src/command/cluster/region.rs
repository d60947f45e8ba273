//! `region list | show | find | hot`, and dispatch to the other commands on regions.

use std::collections::BTreeSet;

use clap::Subcommand;
use serde::Serialize;
use tinykv_client::admin::Selection;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output::{self, Output};
use tinykv_placement::key_spaces::is_built_in;

use super::{keep, operate, pins, scatter};
use crate::region_ref::{Finder, KindArgs, Named, RegionRef, kind_name, parse_range};
use crate::status::{Overview, Region, overview_with_regions};
use crate::store_ref::StoreRef;

#[derive(Debug, Subcommand)]
pub(crate) enum RegionCommand {
    /// List regions in key order
    List(List),
    /// Show one region
    Show {
        /// Region id, or a key in the region
        id: RegionRef,
        #[command(flatten)]
        kind: KindArgs,
    },
    /// List the busiest regions, by recent reads and writes
    Hot(Hot),
    /// Show the region that holds a key
    Find {
        /// Key, in the format of --format
        key: String,
        #[command(flatten)]
        kind: KindArgs,
    },
    /// Split regions at a list of keys, or one region in the middle
    Split(super::split::Split),
    /// Merge a region into an adjacent one
    Merge(operate::Merge),
    /// Transfer leadership of a region to another peer
    TransferLeader(operate::TransferLeader),
    /// Add a peer: a learner that becomes a voter once it has caught up
    AddPeer(operate::PeerArgs),
    /// Remove a peer (leadership is transferred first)
    RemovePeer(operate::PeerArgs),
    /// Move a peer from one store to another
    Move(operate::Move),
    /// Spread the peers and leaders of regions evenly over the stores
    Scatter(scatter::Scatter),
    /// Release the pins of splits, moves and transfers, so that the scheduler may undo them
    Unpin(pins::Unpin),
    /// Keep the keys with a prefix in one region, or list the kept prefixes
    Keep(keep::Keep),
    /// Replace regions that have no good replica by empty ones
    GiveUp(super::give_up::GiveUp),
}

#[derive(Debug, clap::Args)]
pub(crate) struct List {
    /// Start key, in the format of --format
    #[arg(long, value_name = "KEY")]
    from: Option<String>,
    /// End key, exclusive
    #[arg(long, value_name = "KEY")]
    to: Option<String>,
    /// List only the regions that hold keys with this prefix
    #[arg(long, value_name = "KEY", conflicts_with_all = ["from", "to"])]
    prefix: Option<String>,
    #[command(flatten)]
    kind: KindArgs,
    /// List only pinned regions, with their pins and whether these are met
    #[arg(long)]
    pinned: bool,
    /// List only regions with a peer on this store
    #[arg(long, value_name = "STORE")]
    store: Option<StoreRef>,
    /// List only regions that are degraded, unavailable or moving
    #[arg(long)]
    incomplete: bool,
    /// Also list the empty built-in regions, as JSON and the filters do
    #[arg(long)]
    all: bool,
    /// Maximum number of regions
    #[arg(long, value_name = "N")]
    limit: Option<usize>,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Load is measured in bytes, plus 256 bytes for each key. Stores report it every ten seconds or sooner; \
the figures are averages over about half a minute.")]
pub(crate) struct Hot {
    /// Sort by read load only
    #[arg(long, conflicts_with = "write")]
    read: bool,
    /// Sort by write load only
    #[arg(long)]
    write: bool,
    /// Maximum number of regions
    #[arg(long, value_name = "N", default_value_t = 10)]
    limit: usize,
}

/// The region of a key.
#[derive(Debug, Serialize)]
struct KeyRegion {
    #[serde(flatten)]
    region: Region,
    /// `raw`, `transactional` or `both`.
    kind: &'static str,
}

/// The JSON output of `region find`.
#[derive(Debug, Serialize)]
struct KeyRegions<'a> {
    #[serde(flatten)]
    first: &'a KeyRegion,
    /// The region of the transactional key, if the first is that of the raw key and both are meant.
    also: Option<&'a KeyRegion>,
}

impl RegionCommand {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        match self {
            RegionCommand::List(list) => list.run(global).await,
            RegionCommand::Show { id, kind } => {
                let finder = kind.finder(global).await?;
                match finder.named(&id)? {
                    Named::Key(key) => find(&finder, key).await,
                    Named::Id(id) => {
                        let region = Region::of(&finder.region(id).await?);
                        match global.output() {
                            Output::Json => output::print_json(&region),
                            Output::Table => print_with_causes(&[region]),
                        }
                        Ok(())
                    }
                }
            }
            RegionCommand::Find { key, kind } => find(&kind.finder(global).await?, &key).await,
            RegionCommand::GiveUp(give_up) => give_up.run(global).await,
            RegionCommand::Hot(hot) => hot.run(global).await,
            RegionCommand::Split(split) => split.run(global).await,
            RegionCommand::Merge(merge) => merge.run(global).await,
            RegionCommand::TransferLeader(transfer) => transfer.run(global).await,
            RegionCommand::AddPeer(add) => add.add(global).await,
            RegionCommand::RemovePeer(remove) => remove.remove(global).await,
            RegionCommand::Move(moved) => moved.run(global).await,
            RegionCommand::Scatter(scatter) => scatter.run(global).await,
            RegionCommand::Unpin(unpin) => unpin.run(global).await,
            RegionCommand::Keep(keep) => keep.run(global).await,
        }
    }
}

impl List {
    async fn run(self, global: &Global) -> Result<(), Failure> {
        let [prefix, from, to] = [&self.prefix, &self.from, &self.to].map(Option::as_deref);
        let all = self.kind.is_given().then(|| Selection::prefix(""));
        let selected = match parse_range(global, prefix, from, to)?.or(all) {
            Some(range) => {
                let finder = self.kind.finder(global).await?;
                let regions = finder.admin.regions(finder.kind, range).await?;
                Some(BTreeSet::from_iter(regions.iter().map(|it| it.id().0)))
            }
            None => None,
        };
        let store = match &self.store {
            Some(store) => Some(store.id(global).await?),
            None => None,
        };
        let mut overview = overview_with_regions(&global.link()).await?;
        if let Some(id) = store.filter(|id| overview.stores.iter().all(|it| it.id != *id)) {
            return Err(Failure::Refused(format!(
                "there is no store {id}; see `store list`"
            )));
        }
        overview.warn_before(global.output());
        let is_filtered = selected.is_some() || store.is_some() || self.incomplete;
        let folds = global.output() == Output::Table && !self.all && !self.pinned && !is_filtered;
        let mut regions = std::mem::take(&mut overview.region_list);
        let total = regions.len();
        regions.retain(|region| !(folds && is_idle(region, &overview)));
        let folded = total - regions.len();
        regions.retain(|region| {
            selected.as_ref().is_none_or(|it| it.contains(&region.id))
                && store.is_none_or(|store| region.peers.iter().any(|peer| peer.store_id == store))
        });
        regions.retain(|region| !(self.incomplete && region.complete && region.cause.is_empty()));
        let limit = self.limit.unwrap_or(usize::MAX);
        if self.pinned {
            let mut pins = global.admin().pins().await?;
            let listed = BTreeSet::from_iter(regions.iter().map(|it| it.id));
            pins.retain(|pin| !is_filtered || pin.region.is_some_and(|it| listed.contains(&it.0)));
            pins.truncate(limit);
            pins::print(global.output(), &pins, &regions);
            return Ok(());
        }
        regions.truncate(limit);
        print(global.output(), &regions);
        if folded > 0 {
            let count = output::format_count(folded as u64, "empty built-in region");
            output::print_note(&format!("not shown: {count}; --all lists every region"));
        }
        Ok(())
    }
}

/// Returns whether a region is built in, empty and without a problem.
fn is_idle(region: &Region, overview: &Overview) -> bool {
    (region.approximate_size, region.approximate_keys) == (0, 0)
        && is_built_in(&region.start, &region.end)
        && region.complete
        && region.state == "healthy"
        && overview
            .operators
            .iter()
            .all(|it| it.region_id != region.id)
        && !overview.integrity.different_regions.contains(&region.id)
}

/// The fixed cost of serving a key, expressed in bytes. The placement driver uses the same weight.
const KEY_COST: u64 = 256;

impl Hot {
    async fn run(self, global: &Global) -> Result<(), Failure> {
        let mut regions = overview_with_regions(&global.link()).await?.region_list;
        regions.retain(|region| self.load(region) > 0);
        regions.sort_by_key(|region| (std::cmp::Reverse(self.load(region)), region.id));
        regions.truncate(self.limit);
        let header = [
            "region",
            "from",
            "to",
            "stores",
            "read/s",
            "keys/s",
            "written/s",
            "keys/s",
        ];
        output::list(global.output(), &regions, &header, |region| {
            let [from, to] = region.bounds_text();
            vec![
                region.id.to_string(),
                from,
                to,
                region.peers_line(),
                output::format_size(region.read_bytes_per_s),
                region.read_keys_per_s.to_string(),
                output::format_size(region.written_bytes_per_s),
                region.written_keys_per_s.to_string(),
            ]
        });
        Ok(())
    }

    fn load(&self, region: &Region) -> u64 {
        let load = |bytes: u64, keys: u64| bytes.saturating_add(keys.saturating_mul(KEY_COST));
        let read = load(region.read_bytes_per_s, region.read_keys_per_s);
        let written = load(region.written_bytes_per_s, region.written_keys_per_s);
        match (self.read, self.write) {
            (true, _) => read,
            (_, true) => written,
            _ => read.saturating_add(written),
        }
    }
}

/// Shows the region of a key, or both if it has two.
async fn find(finder: &Finder<'_>, key: &str) -> Result<(), Failure> {
    let found = finder.regions_to_show(key).await?;
    match finder.global.output() {
        Output::Table => print_with_causes(&Vec::from_iter(found.iter().map(Region::of))),
        Output::Json => {
            let found = Vec::from_iter(found.iter().map(|it| KeyRegion {
                region: Region::of(it),
                kind: kind_name(it.kind()),
            }));
            output::print_json(&KeyRegions {
                first: found.first().expect("a look-up has a region"),
                also: found.get(1),
            });
        }
    }
    Ok(())
}

fn print(output: Output, regions: &[Region]) {
    let header = [
        "region", "from", "to", "stores", "epoch", "size", "keys", "state",
    ];
    output::list(output, regions, &header, |region| {
        let [from, to] = region.bounds_text();
        vec![
            region.id.to_string(),
            from,
            to,
            region.peers_line(),
            format!("{}.{}", region.epoch.version, region.epoch.conf_ver),
            output::format_size(region.approximate_size),
            region.approximate_keys.to_string(),
            region.state.clone(),
        ]
    });
}

/// Prints a table of regions, after the reason of each that is not healthy.
fn print_with_causes(regions: &[Region]) {
    for region in regions.iter().filter(|it| !it.cause.is_empty()) {
        let Region {
            id, state, cause, ..
        } = region;
        output::print_note(&format!(
            "region {id} is {state}: {cause}; see `tinykv-ctl status`"
        ));
    }
    print(Output::Table, regions);
}
