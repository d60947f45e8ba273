//! `region scatter`: spreads the peers and leaders of regions evenly over the stores.

use std::path::PathBuf;

use serde_json::json;
use tinykv_client::admin::{ScatterProgress, Selection};
use tinykv_client::routing::RegionId;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output::format_count;

use super::key_file;
use super::wait::{DefaultWait, Stage, poll_until_done};
use crate::region_ref::{Finder, KindArgs, RegionRef, parse_range};

/// Flags of `region scatter`.
#[derive(Clone, Debug, clap::Args)]
#[command(
    override_usage = "tinykv-ctl region scatter [OPTIONS] <REGION|--all>\n       \
                      tinykv-ctl region scatter [OPTIONS] <--prefix <KEY>|--from <KEY> --to <KEY>|--file <FILE>>",
    after_help = "\
A prefix or a range means the regions that begin in it. Pinned replicas and leaders stay where they are, and \
the result is not pinned. If the regions cannot be spread, the command gives the reason and exits with 1."
)]
pub(crate) struct Scatter {
    #[command(flatten)]
    which: RegionSelector,
    #[command(flatten)]
    kind: KindArgs,
    #[command(flatten)]
    waiting: DefaultWait,
}

/// The regions to scatter.
#[derive(Clone, Debug, clap::Args)]
#[group(required = true, multiple = true)]
struct RegionSelector {
    /// Region ids, or keys in the regions
    #[arg(
        value_name = "REGION",
        conflicts_with_all = ["all", "prefix", "from", "to"]
    )]
    ids: Vec<RegionRef>,
    /// All regions
    #[arg(long, conflicts_with_all = ["prefix", "from", "to", "file", "raw", "txn", "keyspace"])]
    all: bool,
    /// The regions of the keys with this prefix
    #[arg(long, value_name = "KEY", conflicts_with_all = ["from", "to", "file"])]
    prefix: Option<String>,
    /// Start key of a range
    #[arg(long, value_name = "KEY", conflicts_with = "file")]
    from: Option<String>,
    /// End key of a range, exclusive
    #[arg(long, value_name = "KEY", conflicts_with = "file")]
    to: Option<String>,
    /// File with one key on each line, as for `region split`; - for standard input
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
}

impl Scatter {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let finder = self.kind.finder(global).await?;
        let groups = self.which.groups(&finder).await?;
        let (scatter, mut progress) = finder.admin.begin_scatter(groups).await?;
        if self.waiting.waits() {
            let look = async || scatter.poll().await.map_err(Failure::from);
            let not_yet = "the regions are not spread";
            progress =
                poll_until_done(global, not_yet, "store list", progress, stage, look).await?;
        }
        let sentence = match progress.left {
            0 => "the regions are spread".to_owned(),
            _ => describe(&progress),
        };
        let ScatterProgress {
            left,
            moving,
            blocked_by,
        } = progress;
        global.show(
            &json!({ "left": left, "moving": moving, "blocked_by": blocked_by }),
            &sentence,
        );
        Ok(())
    }
}

impl RegionSelector {
    /// Returns the groups of regions that are each spread among themselves. An empty group means all regions.
    async fn groups(&self, finder: &Finder<'_>) -> Result<Vec<Vec<RegionId>>, Failure> {
        if self.all {
            return Ok(vec![Vec::new()]);
        }
        let [prefix, from, to] = [&self.prefix, &self.from, &self.to].map(Option::as_deref);
        if let Some(range) = parse_range(finder.global, prefix, from, to)? {
            return Ok(finder.admin.scatter_groups(finder.kind, range).await?);
        }
        let (ids, mut keys) = finder.ids_and_keys(&self.ids)?;
        if let Some(file) = &self.file {
            keys.extend(key_file::read(file, finder.global)?);
        }
        let ids = Vec::from_iter(ids.into_iter().map(RegionId));
        match (keys.is_empty(), ids.is_empty()) {
            (true, true) => Err(Failure::Refused(key_file::NO_KEYS.to_owned())),
            (true, false) => Ok(vec![ids]),
            (false, _) => {
                let mut groups = finder
                    .admin
                    .scatter_groups(finder.kind, Selection::Keys(keys))
                    .await?;
                let others = Vec::from_iter(
                    ids.into_iter()
                        .filter(|id| !groups.iter().any(|it| it.contains(id))),
                );
                groups[0].extend(others);
                Ok(groups)
            }
        }
    }
}

fn describe(progress: &ScatterProgress) -> String {
    let ScatterProgress { left, moving, .. } = progress;
    let left = format_count(u64::from(*left), "region");
    format!("{left} left to spread, {moving} being moved")
}

fn stage(progress: &ScatterProgress) -> Stage {
    match progress.left {
        0 => Stage::Done,
        _ => Stage::blocked(describe(progress), &progress.blocked_by),
    }
}
