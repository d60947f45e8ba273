//! `region unpin`, and the table of `region list --pinned`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use bytes::Bytes;
use serde::Serialize;
use serde_json::json;
use tinykv_client::admin::{Admin, Pin, Selection};
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output::{self, Output, format_count};
use tinykv_keys::prefix_end;
use tinykv_records::text;

use super::key_file;
use crate::region_ref::{Finder, KindArgs, RegionRef};
use crate::status::{Region, format_bounds};

/// The number of released pins that the command's sentence names.
const NAMED_MAX: usize = 5;

/// Flags of `region unpin`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
A pin holds the start of a region, and the stores that `region move --to` and `region transfer-leader` have \
named for it. A key releases only a pin at that key; give the id to release the pin of the region around it. \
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
    /// Region ids, or the keys at which regions begin
    #[arg(value_name = "REGION")]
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
        if let Some(prefix) = &self.which.prefix {
            let prefix = global.parse_key(prefix)?;
            released = finder
                .admin
                .unpin(finder.kind, Selection::prefix(prefix.clone()))
                .await?;
            note_pinned_end(&finder, &prefix).await?;
        } else if !keys.is_empty() {
            released.extend(
                finder
                    .admin
                    .unpin(finder.kind, Selection::Keys(keys.clone()))
                    .await?,
            );
            if released.is_empty() && self.which.file.is_none() {
                note_surrounding_pins(&finder, &keys).await?;
            }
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

/// Names the pins of the regions around keys that have no pin of their own.
async fn note_surrounding_pins(finder: &Finder<'_>, keys: &[Bytes]) -> Result<(), Failure> {
    let pins = finder.admin.pins().await?;
    for key in keys.iter().take(NAMED_MAX) {
        for region in finder
            .admin
            .look_up(finder.kind, key.clone())
            .await?
            .regions
        {
            if let Some(pin) = pins.iter().find(|it| it.region == Some(region.id())) {
                let ([start, _], id) = (format_bounds(&pin.bound, &[]), region.id());
                output::print_note(&format!(
                    "{} is in region {id}, which is pinned at {start} ({}); `region unpin {id}` releases that",
                    text::escaped(key),
                    PinFields::of(pin).parts()
                ));
            }
        }
    }
    Ok(())
}

/// Says if the first key after a prefix is pinned. That pin belongs to the next region.
async fn note_pinned_end(finder: &Finder<'_>, prefix: &[u8]) -> Result<(), Failure> {
    let (end, pins) = (prefix_end(prefix), finder.admin.pins().await?);
    let mut cuts = finder
        .admin
        .key_sets(finder.kind)
        .into_iter()
        .map(|it| it.cut_before(&end));
    if !end.is_empty() && cuts.any(|cut| pins.iter().any(|it| it.bound[..] == *cut.as_bytes())) {
        output::print_note(&format!(
            "the end of the prefix, {}, stays pinned; give it as a key to release it too",
            text::escaped(&end)
        ));
    }
    Ok(())
}

/// Returns the pin of a region, if it has one.
pub(super) async fn of_region(admin: &Admin, id: u64) -> Result<Option<Pin>, Failure> {
    let pins = admin.pins().await?;
    Ok(pins
        .into_iter()
        .find(|pin| pin.region.is_some_and(|it| it.0 == id)))
}

/// Names the pinned stores that a change of a region has released.
pub(super) fn note_released_stores(id: u64, before: &Pin, after: Option<&Pin>) {
    for store in &before.stores {
        if after.is_none_or(|it| !it.stores.contains(store)) {
            output::print_note(&format!(
                "this releases the pinned replica of region {id} on store {store}"
            ));
        }
    }
    if let Some(store) = before.leader
        && after.is_none_or(|it| it.leader != before.leader)
    {
        output::print_note(&format!(
            "this releases the pinned leader of region {id} on store {store}"
        ));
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
