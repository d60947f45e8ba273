//! `region list | show | find | hot`, and dispatch to the commands in [`operate`].

use clap::Subcommand;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output::{self, Output};
use tinykv_console::range::check_order;
use tinykv_keys::Bounds;
use tinykv_placement::key_spaces::{BoundName, is_built_in, name_bounds};
use tinykv_records::text;

use super::{keep, operate, scatter};
use crate::region_ref::RegionRef;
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
    },
    /// List the busiest regions, by recent reads and writes
    Hot(Hot),
    /// Show the region that holds a key
    Find {
        /// Key, in the format of --format
        key: String,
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

impl RegionCommand {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        match self {
            RegionCommand::List(list) => list.run(global).await,
            RegionCommand::Show { id } => {
                let id = id.id(global).await?;
                let regions = overview_with_regions(&global.link()).await?.region_list;
                let region = regions
                    .iter()
                    .find(|region| region.id == id)
                    .ok_or_else(|| {
                        Failure::Refused(format!("there is no region {id}; see `region list`"))
                    })?;
                show(global.output(), region);
                Ok(())
            }
            RegionCommand::Find { key } => {
                let key = global.parse_key(&key)?;
                let regions = overview_with_regions(&global.link()).await?.region_list;
                let region = regions
                    .iter()
                    .find(|region| contains(region, &key))
                    .ok_or_else(|| Failure::Refused("no region holds this key yet".to_owned()))?;
                show(global.output(), region);
                Ok(())
            }
            RegionCommand::GiveUp(give_up) => give_up.run(global).await,
            RegionCommand::Hot(hot) => hot.run(global).await,
            RegionCommand::Split(split) => split.run(global).await,
            RegionCommand::Merge(merge) => merge.run(global).await,
            RegionCommand::TransferLeader(transfer) => transfer.run(global).await,
            RegionCommand::AddPeer(add) => add.add(global).await,
            RegionCommand::RemovePeer(remove) => remove.remove(global).await,
            RegionCommand::Move(moved) => moved.run(global).await,
            RegionCommand::Scatter(scatter) => scatter.run(global).await,
            RegionCommand::Keep(keep) => keep.run(global).await,
        }
    }
}

impl List {
    async fn run(self, global: &Global) -> Result<(), Failure> {
        let parse = |key: Option<String>| -> Result<Option<Vec<u8>>, Failure> {
            key.map(|key| global.format.parse(&key))
                .transpose()
                .map_err(Failure::Refused)
        };
        let store = match &self.store {
            Some(store) => Some(store.id(global).await?),
            None => None,
        };
        let (from, to) = (parse(self.from)?, parse(self.to)?);
        if let Some((from, to)) = from.as_ref().zip(to.as_ref()) {
            check_order(from, to)?;
        }
        let mut overview = overview_with_regions(&global.link()).await?;
        if let Some(id) = store.filter(|id| overview.stores.iter().all(|it| it.id != *id)) {
            return Err(Failure::Refused(format!(
                "there is no store {id}; see `store list`"
            )));
        }
        overview.warn_before(global.output());
        let is_filtered = from.is_some() || to.is_some() || store.is_some() || self.incomplete;
        let folds = global.output() == Output::Table && !self.all && !is_filtered;
        let mut regions = std::mem::take(&mut overview.region_list);
        let total = regions.len();
        regions.retain(|region| !(folds && is_idle(region, &overview)));
        let folded = total - regions.len();
        regions.retain(|region| {
            from.as_ref().is_none_or(|from| ends_after(region, from))
                && to.as_ref().is_none_or(|to| starts_before(region, to))
                && store.is_none_or(|store| region.peers.iter().any(|peer| peer.store_id == store))
        });
        regions.retain(|region| !(self.incomplete && region.complete && region.cause.is_empty()));
        regions.truncate(self.limit.unwrap_or(usize::MAX));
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
            let [from, to] = format_bounds(region);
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

fn contains(region: &Region, key: &[u8]) -> bool {
    Bounds::new(&region.start, &region.end).contains_raw(key)
}

fn ends_after(region: &Region, key: &[u8]) -> bool {
    region.end.is_empty() || key < region.end.as_ref()
}

fn starts_before(region: &Region, key: &[u8]) -> bool {
    region.start.as_ref() < key
}

/// Formats a region's start and end, with their key spaces in words.
fn format_bounds(region: &Region) -> [String; 2] {
    let [start, end] = name_bounds(&region.start, &region.end);
    [(start, &region.start), (end, &region.end)].map(|(name, bound)| match name {
        None => text::format_bound(bound),
        Some(BoundName { space, key }) if key.is_empty() => format!("<{space}>"),
        Some(BoundName { space, key }) => {
            format!("<{space}> {}", text::truncate_key(&text::escaped(&key)))
        }
    })
}

fn print(output: Output, regions: &[Region]) {
    let header = [
        "region", "from", "to", "stores", "epoch", "size", "keys", "state",
    ];
    output::list(output, regions, &header, |region| {
        let [from, to] = format_bounds(region);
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

fn show(output: Output, region: &Region) {
    match output {
        Output::Json => output::print_json(region),
        Output::Table => {
            let Region {
                id, state, cause, ..
            } = region;
            if !cause.is_empty() {
                output::print_note(&format!(
                    "region {id} is {state}: {cause}; see `tinykv-ctl status`"
                ));
            }
            print(output, std::slice::from_ref(region));
        }
    }
}
