//! `region split`: splits regions at a list of keys, or one region in the middle.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde_json::json;
use tinykv_client::admin::{self, Cut};
use tinykv_client::routing::RegionId;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output::{self, Output, format_count};
use tinykv_placement::schedule::NoMemory;
use tinykv_placement::view::split_memory_bytes;
use tinykv_proto::explain::Forecast;
use tinykv_proto::placement::SplitAtKeys;
use tinykv_proto::placement::add_operator_request::Action;
use tinykv_records::{FileFormat, text};

use super::key_file;
use super::operate::{self, Affected, PinArgs, Submitter, WaitArgs};
use super::simulate::{Change, forecast, request_forecast};
use crate::command::diagnose::explain;
use crate::region_ref::{KindArgs, RegionRef, kind_name, parse_id};

/// A split whose region chooses the key.
const IN_THE_MIDDLE: Action = Action::Split(SplitAtKeys { keys: Vec::new() });

/// Flags of `region split`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
Each key becomes the first of a new region, unless a region begins there already. A region keeps its id \
and its lowest keys. Without KEY, --file and --region, the keys are read from standard input.

Without --raw or --txn, the split divides both kinds of keys, which takes two cuts for a key of more than 8 \
bytes. The cuts are pinned: no automatic merge removes them until `region unpin`.")]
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
    kind: KindArgs,
    #[command(flatten)]
    pinning: PinArgs,
    #[command(flatten)]
    waiting: WaitArgs,
}

/// A cut in the output of `--dry-run`.
#[derive(Debug, Serialize)]
struct CutRow {
    key: String,
    kind: &'static str,
    /// The region that the cut divides, or that begins at it.
    region_id: Option<u64>,
    exists: bool,
}

/// The JSON output of `--dry-run`.
#[derive(Debug, Serialize)]
struct DryRun {
    keys: Vec<CutRow>,
    /// The operators of the first round.
    #[serde(flatten)]
    forecast: Forecast,
}

impl Split {
    pub(crate) async fn run(mut self, global: &Global) -> Result<(), Failure> {
        if self.keys == ["-"] && self.file.is_none() {
            self.file = self.keys.pop().map(PathBuf::from);
        }
        let keys = self.read_keys(global)?;
        if keys.is_empty() && self.file.is_some() {
            return Err(Failure::Refused(key_file::NO_KEYS.to_owned()));
        }
        if keys.iter().any(Bytes::is_empty) {
            return Err(Failure::Refused("the key is empty".to_owned()));
        }
        let finder = self.kind.finder(global).await?;
        let submitter = Submitter::new(&finder, self.waiting, self.pinning);
        let region = match &self.region {
            // The flags then describe the keys to split at.
            Some(RegionRef::Digits(digits)) if !keys.is_empty() => Some(parse_id(digits)?),
            Some(region) => Some(finder.id(region).await?),
            None => None,
        };
        if keys.is_empty() {
            let usage = "name the keys to split at, give --file, or give --region to split that region in \
                         the middle";
            let id = region.ok_or_else(|| Failure::Refused(usage.to_owned()))?;
            return self.split_in_the_middle(&submitter, id).await;
        }
        let mut split = submitter.admin.plan_split(finder.kind, &keys).await?;
        if let Some(id) = region {
            let confined = split.confine(&finder.region(id).await?);
            let remedy = "leave out --region, or see `region find`";
            confined.map_err(|error| Failure::Refused(format!("{error}: {remedy}")))?;
        }
        check_memory(&split)?;
        note_double_cuts(&split);
        if self.waiting.dry_run {
            return print_dry_run(global, &split).await;
        }
        match execute(&submitter, split).await {
            Err(failure @ Failure::Unreachable(_)) if keys.len() > 1 => Err(failure
                .with_line("some keys may remain: run the same command again to split at them")),
            outcome => outcome,
        }
    }

    /// Returns the keys of the arguments and the input.
    fn read_keys(&self, global: &Global) -> Result<Vec<Bytes>, Failure> {
        let is_piped = self.keys.is_empty() && self.region.is_none() && !io::stdin().is_terminal();
        let file = (self.file.as_deref()).or(is_piped.then_some(Path::new("-")));
        if let [key] = &self.keys[..]
            && FileFormat::is_file_name(key)
            && Path::new(key).is_file()
        {
            output::print_note(&format!("{key} is taken for a key; --file reads a list"));
        }
        let mut keys = global.parse_keys(&self.keys)?;
        if let Some(file) = file {
            keys.extend(key_file::read(file, global)?);
        }
        Ok(keys)
    }

    async fn split_in_the_middle(&self, submitter: &Submitter<'_>, id: u64) -> Result<(), Failure> {
        let (admin, request) = (&submitter.admin, operate::request(id, IN_THE_MIDDLE));
        if self.waiting.dry_run {
            return forecast(submitter.global, Change::Operator(request)).await;
        }
        let begun = admin.start(request).await?.operator.unwrap_or_default();
        let (start, count) = (None, 2);
        submitter
            .report(begun.clone(), &IN_THE_MIDDLE, Affected { id, start, count })
            .await?;
        if self.pinning.no_pin {
            return Ok(());
        }
        // The key is known only once the region has split, so the pin needs that wait.
        if !self.waiting.wait {
            admin.wait_for(begun, |_| ()).await?;
        }
        for left in admin.settled(RegionId(id), None, 1, Duration::ZERO).await? {
            if !admin.pin_end(&left).await? {
                operate::warn_unpinned();
            }
        }
        Ok(())
    }
}

/// Starts all operators of a split, and reports each.
async fn execute(submitter: &Submitter<'_>, mut split: admin::Split) -> Result<(), Failure> {
    let count = count_keys(split.cuts());
    split.pin_existing().await?;
    let skipped = count - count_keys(split.cuts());
    let sentence = format!(
        "skipped {} at which a region begins",
        format_count(skipped as u64, "key")
    );
    if skipped == count {
        submitter
            .global
            .show(&json!({ "skipped": skipped }), &sentence);
    } else if skipped > 0 {
        output::print_note(&sentence);
    }
    while let Some(window) = split.start_next().await? {
        for started in window {
            let affected = Affected {
                id: started.operator.region_id,
                start: Some(&started.start),
                count: started.parts,
            };
            let action = Action::Split(SplitAtKeys::default());
            submitter
                .report(started.operator.clone(), &action, affected)
                .await?;
            if started.is_awaited && !submitter.waiting.wait {
                submitter.admin.wait_for(started.operator, |_| ()).await?;
            }
        }
    }
    if split.lacks_pin() {
        operate::warn_unpinned();
    }
    Ok(())
}

fn count_keys<'a>(cuts: impl Iterator<Item = &'a Cut>) -> usize {
    BTreeSet::from_iter(cuts.map(|it| &it.key)).len()
}

fn new_cuts(split: &admin::Split) -> impl Iterator<Item = &Cut> {
    split.cuts().filter(|it| split.existing(it).is_none())
}

fn note_double_cuts(split: &admin::Split) {
    let doubled = new_cuts(split).count() - count_keys(new_cuts(split));
    if doubled > 0 {
        output::print_note(&format!(
            "two cuts are needed for {}, one for raw keys and one for transactional keys; --raw or --txn \
             makes only one",
            format_count(doubled as u64, "key")
        ));
    }
}

/// Prints the keys as they were read, and the operators of the first round.
async fn print_dry_run(global: &Global, split: &admin::Split) -> Result<(), Failure> {
    let mut forecast = Forecast::default();
    for request in split.first_requests() {
        let one = request_forecast(global, Change::Operator(request)).await?;
        forecast.operators += one.operators;
        forecast.duration_ms = forecast.duration_ms.max(one.duration_ms);
        forecast.decisions.extend(one.decisions);
    }
    let keys = Vec::from_iter(split.cuts().map(|cut| CutRow {
        key: text::escaped(&cut.key),
        kind: kind_name(cut.kind),
        region_id: split.region_of(cut).map(|it| it.id().0),
        exists: split.existing(cut).is_some(),
    }));
    if global.output() == Output::Json {
        output::print_json(&DryRun { keys, forecast });
        return Ok(());
    }
    forecast.decisions.iter().for_each(explain::print);
    let header = ["key", "kind", "region", "cut"];
    output::list(Output::Table, &keys, &header, |it| {
        vec![
            // A space at the end of a key would be invisible.
            text::truncate_key(&it.key).replace(' ', r"\x20"),
            it.kind.to_owned(),
            it.region_id.map_or("-".to_owned(), |id| id.to_string()),
            if it.exists { "exists" } else { "new" }.to_owned(),
        ]
    });
    Ok(())
}

/// Checks that the stores have memory for the whole list. Placement checks only one operator at a time, and
/// would refuse a long list after it has filled them.
fn check_memory(split: &admin::Split) -> Result<(), Failure> {
    let mut needed = BTreeMap::<u64, u64>::new();
    for cut in new_cuts(split) {
        let region = split
            .region_of(cut)
            .and_then(|it| it.status().region.as_ref());
        for peer in region.into_iter().flat_map(|it| &it.peers) {
            *needed.entry(peer.store_id).or_default() += split_memory_bytes(&cut.boundary);
        }
    }
    let refusal = split.stores().iter().find_map(|status| {
        let needed_bytes = needed.get(&status.store.as_ref()?.id)?;
        NoMemory::for_splits(status, *needed_bytes)
    });
    refusal.map_or(Ok(()), |it| Err(Failure::Refused(it.to_string())))
}
