//! `region split`: splits regions at a list of keys, or one region in the middle.
//!
//! An operator splits one region at a limited number of keys, so a long list takes several rounds.
//! Each round lists the regions and skips the keys that are boundaries already. An interrupted
//! command can therefore be repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use serde_json::json;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output::{self, format_count};
use tinykv_keys::{LimitError, RoutingKey};
use tinykv_placement::schedule::{NoMemory, SPLIT_KEYS_MAX};
use tinykv_placement::view::split_memory_bytes;
use tinykv_proto::placement::add_operator_request::Action;
use tinykv_proto::placement::{AddOperatorRequest, SplitAtKeys, StoreStatus};
use tinykv_records::{FileFormat, read_keys, text};

use super::operate::{self, WaitArgs};
use crate::region_ref::RegionRef;
use crate::status::{Region, overview_with_regions, request_overview};

/// Maximum number of keys in one command.
const KEYS_MAX: usize = 100_000;

/// Maximum size of one operator's keys. Its order carries them once, and the report of the split twice.
const OPERATOR_BYTES_MAX: usize = 1 << 20;

/// Number of operators that are started before the command waits for them.
const OPERATORS_AT_ONCE_MAX: usize = 16;

/// Flags of `region split`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
Each key becomes the first of a new region, unless a region begins there already. A region keeps its id \
and its lowest keys. Without KEY, --file and --region, the keys are read from standard input.")]
pub(crate) struct Split {
    /// First key of each new region, in any order, in the format of --format
    #[arg(value_name = "KEY")]
    keys: Vec<String>,
    /// File with one key on each line; - for standard input
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Region that must contain all keys; without keys, it is split in the middle
    #[arg(long, value_name = "REGION")]
    region: Option<RegionRef>,
    #[command(flatten)]
    waiting: WaitArgs,
}

/// The keys at which one operator splits a region.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Batch {
    /// The start and the end of the region.
    bounds: [Bytes; 2],
    keys: Vec<Bytes>,
}

impl Split {
    pub(crate) async fn run(mut self, global: &Global) -> Result<(), Failure> {
        if self.keys == ["-"] && self.file.is_none() {
            self.file = self.keys.pop().map(PathBuf::from);
        }
        let keys = self.read_keys(global)?;
        let region = match &self.region {
            Some(region) => Some(region.id(global).await?),
            None => None,
        };
        match (keys, region) {
            (None, Some(id)) => operate::submit(global, request(id, &[]), self.waiting).await,
            (Some(keys), _) if !keys.is_empty() => {
                let has_several = keys.len() > 1;
                match self.split_at(global, keys, region).await {
                    Err(Failure::Unreachable(why)) if has_several => {
                        Err(Failure::Unreachable(format!(
                            "{why}\nsome keys may remain: run the same command again to split at them"
                        )))
                    }
                    outcome => outcome,
                }
            }
            _ if self.file.is_some() => Err(Failure::Refused("the list has no keys".to_owned())),
            _ => Err(Failure::Refused(
                "name the keys to split at, give --file, or give --region to split that region in \
                 the middle"
                    .to_owned(),
            )),
        }
    }

    /// Returns the boundaries that the arguments and the input ask for, or `None` if there is no list.
    fn read_keys(&self, global: &Global) -> Result<Option<BTreeSet<Bytes>>, Failure> {
        let is_piped = self.keys.is_empty() && self.region.is_none() && !io::stdin().is_terminal();
        let file = (self.file.as_deref()).or(is_piped.then_some(Path::new("-")));
        if self.keys.is_empty() && file.is_none() {
            return Ok(None);
        }
        if let [key] = &self.keys[..]
            && FileFormat::is_file_name(key)
            && Path::new(key).is_file()
        {
            output::print_note(&format!("{key} is taken for a key; --file reads a list"));
        }
        let mut keys = global.parse_keys(&self.keys)?;
        if let Some(file) = file {
            keys.extend(read_file(file, global)?.into_iter().map(Bytes::from));
        }
        if keys.len() > KEYS_MAX {
            let count = keys.len();
            return Err(Failure::Refused(format!(
                "{count} keys are more than the {KEYS_MAX} that one command takes"
            )));
        }
        let boundary = |key: &Bytes| match tinykv_keys::check_key(key) {
            Ok(()) | Err(LimitError::EmptyKey) => {
                Ok(RoutingKey::cut_before_raw(key).into_bytes().into())
            }
            Err(limit) => Err(Failure::Refused(limit.to_string())),
        };
        keys.iter()
            .map(boundary)
            .collect::<Result<_, _>>()
            .map(Some)
    }

    async fn split_at(
        &self,
        global: &Global,
        mut left: BTreeSet<Bytes>,
        only_in: Option<u64>,
    ) -> Result<(), Failure> {
        let (mut regions, count) = (list_regions(global).await?, left.len());
        skip_boundaries(&mut left, &regions);
        if let Some(id) = only_in {
            check_inside(&left, id, &regions)?;
        }
        let stores = request_overview(&global.link(), false).await?.stores;
        check_memory(&left, &regions, &stores)?;
        let skipped = count - left.len();
        let sentence = format!(
            "skipped {} at which a region begins",
            format_count(skipped as u64, "key")
        );
        if left.is_empty() {
            global.show(&json!({ "skipped": skipped }), &sentence);
        } else if skipped > 0 {
            output::print_note(&sentence);
        }
        while !left.is_empty() {
            let refused = self.run_round(global, &mut left, &regions).await?;
            if self.waiting.dry_run && !left.is_empty() {
                let keys = format_count(left.len() as u64, "key");
                output::print_note(&format!(
                    "further operators would split the parts at {keys}"
                ));
            }
            if self.waiting.dry_run || left.is_empty() {
                break;
            }
            regions = list_regions(global).await?;
            // A refusal is final unless the region has split or merged since it was listed.
            if let Some((batch, refusal)) = refused
                && bounds(&regions).any(|it| it == batch.bounds)
            {
                return Err(refusal);
            }
            skip_boundaries(&mut left, &regions);
        }
        Ok(())
    }

    /// Splits each region once, and removes those keys from `left`. Stops after a refusal, and returns it.
    async fn run_round(
        &self,
        global: &Global,
        left: &mut BTreeSet<Bytes>,
        regions: &[Region],
    ) -> Result<Option<(Batch, Failure)>, Failure> {
        let batches = plan_round(left, &Vec::from_iter(bounds(regions)));
        let is_last = batches.iter().map(|it| it.keys.len()).sum::<usize>() == left.len();
        let mut refused = None;
        for window in batches.chunks(OPERATORS_AT_ONCE_MAX) {
            let mut started = Vec::new();
            for batch in window {
                let request = request(0, &batch.keys);
                if self.waiting.dry_run {
                    operate::submit(global, request, self.waiting).await?;
                } else {
                    match operate::start(global, &request).await {
                        Ok(operator) => started.push((request, operator, &batch.bounds[0])),
                        Err(refusal @ Failure::Refused(_)) => {
                            refused = Some((batch.clone(), refusal));
                            break;
                        }
                        Err(failure) => return Err(failure),
                    }
                }
                for key in &batch.keys {
                    left.remove(key);
                }
            }
            for (request, operator, start) in started {
                operate::report(
                    global,
                    &request,
                    operator.clone(),
                    Some(start),
                    self.waiting,
                )
                .await?;
                // The next round needs the new regions.
                if !is_last && !self.waiting.wait {
                    operate::wait_for_success(global, operator).await?;
                }
            }
            if refused.is_some() {
                break;
            }
        }
        Ok(refused)
    }
}

fn read_file(file: &Path, global: &Global) -> Result<Vec<Vec<u8>>, Failure> {
    if file == "-" {
        let keys = read_keys(io::stdin(), global.format, KEYS_MAX);
        return keys.map_err(|problem| Failure::Refused(format!("standard input: {problem}")));
    }
    let refuse = |why: String| Failure::Refused(format!("{}: {why}", file.display()));
    let input = File::open(file).map_err(|error| refuse(error.to_string()))?;
    read_keys(input, global.format, KEYS_MAX).map_err(|problem| refuse(problem.to_string()))
}

/// Returns the request to split a region, which is that of the first key if `region_id` is 0.
fn request(region_id: u64, keys: &[Bytes]) -> AddOperatorRequest {
    let keys = keys.to_vec();
    AddOperatorRequest {
        region_id,
        key: keys.first().cloned().unwrap_or_default(),
        action: Some(Action::Split(SplitAtKeys { keys })),
        ..AddOperatorRequest::default()
    }
}

async fn list_regions(global: &Global) -> Result<Vec<Region>, Failure> {
    Ok(overview_with_regions(&global.link()).await?.region_list)
}

fn bounds(regions: &[Region]) -> impl Iterator<Item = [Bytes; 2]> {
    regions.iter().map(|it| [it.start.clone(), it.end.clone()])
}

fn skip_boundaries(keys: &mut BTreeSet<Bytes>, regions: &[Region]) {
    for bound in bounds(regions).flatten() {
        keys.remove(&bound);
    }
}

fn check_inside(keys: &BTreeSet<Bytes>, id: u64, regions: &[Region]) -> Result<(), Failure> {
    let missing = || Failure::Refused(format!("there is no region {id}; see `region list`"));
    let region = regions.iter().find(|it| it.id == id).ok_or_else(missing)?;
    let inside = tinykv_keys::Bounds::new(&region.start, &region.end);
    match keys.iter().find(|key| !inside.contains(key)) {
        None => Ok(()),
        Some(key) => Err(Failure::Refused(format!(
            "key {} lies outside region {id}: leave out --region, or see `region find`",
            text::truncate_key(&text::escaped(key))
        ))),
    }
}

/// Checks that the stores have memory for the whole list. Placement checks only one operator at a time, and
/// would refuse a long list after it has filled them.
fn check_memory(
    keys: &BTreeSet<Bytes>,
    regions: &[Region],
    stores: &[StoreStatus],
) -> Result<(), Failure> {
    let mut needed = BTreeMap::<u64, u64>::new();
    for key in keys {
        let before = &regions[..regions.partition_point(|it| it.start <= *key)];
        for peer in before.last().into_iter().flat_map(|it| &it.peers) {
            *needed.entry(peer.store_id).or_default() += split_memory_bytes(key);
        }
    }
    let refusal = stores.iter().find_map(|status| {
        let needed_bytes = needed.get(&status.store.as_ref()?.id)?;
        NoMemory::for_splits(status, *needed_bytes)
    });
    refusal.map_or(Ok(()), |it| Err(Failure::Refused(it.to_string())))
}

/// Returns one batch for each region that contains keys. Of too many keys, it takes evenly spaced
/// ones, so that the next round can split all parts at the same time.
fn plan_round(keys: &BTreeSet<Bytes>, regions: &[[Bytes; 2]]) -> Vec<Batch> {
    let position = |key: &Bytes| regions.partition_point(|[start, _]| start <= key);
    let batch = |all: &[&Bytes]| {
        // Leave parts that later operators can each split at their maximum number of keys.
        let longest = all.iter().map(|key| key.len()).fold(1, usize::max);
        let keys_max = (OPERATOR_BYTES_MAX / longest).clamp(1, SPLIT_KEYS_MAX);
        let mut parts = all.len() + 1;
        while parts > keys_max + 1 {
            parts = parts.div_ceil(keys_max + 1);
        }
        let count = parts - 1;
        let keys = (1..=count).map(|at| all[at * (all.len() + 1) / (count + 1) - 1].clone());
        let region = regions.get(position(all[0]).saturating_sub(1));
        Batch {
            bounds: region.cloned().unwrap_or_default(),
            keys: keys.collect(),
        }
    };
    let keys = Vec::from_iter(keys);
    let groups = keys.chunk_by(|one, next| position(one) == position(next));
    groups.map(batch).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operator_has_fewer_keys_if_they_are_long() {
        for count in [16, 17, 64] {
            let keys = (0..count).map(|it| Bytes::from(vec![it; tinykv_keys::KEY_BYTES_MAX]));
            let batches = plan_round(&keys.collect(), &[Default::default()]);
            let bytes: usize = batches[0].keys.iter().map(Bytes::len).sum();
            assert!(
                (1..=OPERATOR_BYTES_MAX).contains(&bytes),
                "{count}: {bytes}"
            );
        }
    }

    #[test]
    fn each_key_is_split_at_once_inside_its_region_by_few_operators() {
        for (count, rounds_max) in [
            (1, 1),
            (64, 1),
            (65, 2),
            (4_000, 2),
            (10_000, 3),
            (KEYS_MAX, 3),
        ] {
            let keys = (0..count).map(|it| Bytes::from(format!("k{it}")));
            let (mut left, mut rounds, mut operators) = (BTreeSet::from_iter(keys), 0, 0);
            let mut starts = BTreeSet::from([Bytes::new(), "k5-".into()]);
            while !left.is_empty() {
                let ends = starts.iter().skip(1).cloned().chain([Bytes::new()]);
                let regions = Vec::from_iter(starts.iter().cloned().zip(ends).map(Into::into));
                for Batch { bounds, keys } in plan_round(&left, &regions) {
                    assert!(keys.len() <= SPLIT_KEYS_MAX && keys.is_sorted());
                    operators += 1;
                    let inside = tinykv_keys::Bounds::new(&bounds[0], &bounds[1]);
                    for key in keys {
                        assert!(inside.contains(&key) && left.remove(&key), "{key:?}");
                        starts.insert(key);
                    }
                }
                rounds += 1;
            }
            assert!(rounds <= rounds_max, "{count} keys took {rounds} rounds");
            let operators_max = 4 + count / (SPLIT_KEYS_MAX - 4);
            assert!(
                operators <= operators_max,
                "{count} keys took {operators} operators"
            );
        }
    }
}
