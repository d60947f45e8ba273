//! `region unpin`, and the table of `region list --pinned`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::Serialize;
use serde_json::json;
use tinykv_client::admin::{Pin, Selection};
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output::{self, Output, format_count};
use tinykv_records::text;

use super::key_file;
use crate::region_ref::{KindArgs, RegionRef};
use crate::status::{Region, format_bounds};

/// The number of released pins that the command's sentence names.
const NAMED_MAX: usize = 5;

/// Flags of `region unpin`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
A pin holds the start of a region, and the stores that `region move --to` and `region transfer-leader` have \
named for it. A key at which no region begins releases its region's pin only if that names a store. \
`region list --pinned` shows the pins.")]
pub(crate) struct Unpin {
    #[command(flatten)]
    which: PinSelector,
    #[command(flatten)]
    kind: KindArgs,
}

/// The pins to release.
#[derive(Clone, Debug, clap::Args)]
#[group(required = true, multiple = false)]
struct PinSelector {
    /// Region ids, or keys of splits and moves
    #[arg(value_name = "REGION", value_parser = RegionRef::parse_nonzero)]
    regions: Vec<RegionRef>,
    /// The regions that begin at a key with this prefix; an empty prefix means all
    #[arg(long, value_name = "KEY")]
    prefix: Option<String>,
    /// File with one key on each line; - for standard input
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
}

/// A pin in JSON.
#[derive(Debug, Serialize)]
struct PinFields<'a> {
    start_key: String,
    store_ids: Vec<u64>,
    leader_store_id: Option<u64>,
    is_met: bool,
    /// The way in which the region differs from the pin, if it does.
    difference: Option<&'a str>,
}

/// A row of `region list --pinned`.
#[derive(Debug, Serialize)]
struct PinnedRegion<'a> {
    /// `None` if no region begins at the pin.
    #[serde(flatten)]
    region: Option<&'a Region>,
    pin: PinFields<'a>,
    #[serde(skip)]
    bound: &'a [u8],
}

impl Unpin {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let finder = self.kind.finder(global).await?;
        let (ids, mut keys) = finder.ids_and_keys(&self.which.regions)?;
        if let Some(file) = &self.which.file {
            keys = key_file::read(file, global)?;
            if keys.is_empty() {
                return Err(Failure::Refused(key_file::NO_KEYS.to_owned()));
            }
        }
        let mut released = Vec::new();
        if !ids.is_empty() {
            released = finder.admin.pins().await?;
            released.retain(|pin| pin.region.is_some_and(|it| ids.contains(&it.0)));
            // An id without a pin may be a mistake.
            for id in ids {
                if !released
                    .iter()
                    .any(|pin| pin.region.is_some_and(|it| it.0 == id))
                {
                    finder.region(id).await?;
                }
            }
            finder.admin.release(&released).await?;
        }
        let selection = match &self.which.prefix {
            Some(prefix) => Some(Selection::prefix(global.parse_key(prefix)?)),
            None => (!keys.is_empty()).then_some(Selection::Keys(keys)),
        };
        if let Some(selection) = selection {
            released.extend(finder.admin.unpin(finder.kind, selection).await?);
        }
        let pins = Vec::from_iter(released.iter().map(PinFields::of));
        global.show(&json!({ "released": pins }), &describe_release(&released));
        Ok(())
    }
}

impl PinFields<'_> {
    fn of(pin: &Pin) -> PinFields<'_> {
        PinFields {
            start_key: text::escaped(&pin.bound),
            store_ids: pin.stores.iter().map(|it| it.0).collect(),
            leader_store_id: pin.leader.map(|it| it.0),
            is_met: pin.difference.is_none(),
            difference: pin.difference.as_deref(),
        }
    }

    /// Lists the pinned parts, as in `start; stores 4 5; leader 4`.
    fn parts(&self) -> String {
        let stores = Vec::from_iter(self.store_ids.iter().map(u64::to_string));
        let parts = [
            Some("start".to_owned()),
            (!stores.is_empty()).then(|| format!("stores {}", stores.join(" "))),
            self.leader_store_id.map(|it| format!("leader {it}")),
        ];
        Vec::from_iter(parts.into_iter().flatten()).join("; ")
    }
}

fn describe_release(pins: &[Pin]) -> String {
    if pins.is_empty() {
        return "nothing was pinned there".to_owned();
    }
    let starts = pins.iter().take(NAMED_MAX).map(|pin| {
        let [start, _] = format_bounds(&pin.bound, &[]);
        start
    });
    format!(
        "released {}, at {}{}",
        format_count(pins.len() as u64, "pin"),
        Vec::from_iter(starts).join(", "),
        if pins.len() > NAMED_MAX { ", …" } else { "" }
    )
}

/// Prints pins, each with the region that begins at it.
pub(super) fn print(output: Output, pins: &[Pin], regions: &[Region]) {
    let regions = BTreeMap::from_iter(regions.iter().map(|it| (&it.start, it)));
    let rows = Vec::from_iter(pins.iter().map(|pin| PinnedRegion {
        region: regions.get(&pin.bound).copied(),
        pin: PinFields::of(pin),
        bound: &pin.bound,
    }));
    let header = ["region", "from", "to", "stores", "pinned", "state"];
    output::list(output, &rows, &header, |row| {
        let [from, to] = row
            .region
            .map_or_else(|| format_bounds(row.bound, &[]), Region::bounds_text);
        vec![
            row.region.map_or("-".to_owned(), |it| it.id.to_string()),
            from,
            to,
            row.region.map_or("-".to_owned(), Region::peers_line),
            row.pin.parts(),
            row.pin
                .difference
                .map_or("met".to_owned(), |it| format!("not met: {it}")),
        ]
    });
}
