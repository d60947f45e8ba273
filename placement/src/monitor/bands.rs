//! Builds one column of the heat map by grouping the regions with traffic into a bounded number of
//! bands.

use serde::Serialize;
use tinykv_keys::memcomparable;
use tinykv_proto::explain::SampleResponse;
use tinykv_raft::GroupId;
use tinykv_replica::StoreId;

use super::rate;
use crate::key_spaces::{BoundName, name_bounds};
use crate::view::ClusterView;

pub(super) const BANDS_MAX: usize = 48;

/// Maximum stored length of a band's start or end key, in bytes.
const KEY_BYTES_MAX: usize = 64;

/// A range of adjacent regions. Keys are in hexadecimal.
#[derive(Debug, Serialize)]
pub(super) struct Band {
    start: String,
    end: String,
    /// The names of the bounds, if either has one. Few bands do.
    #[serde(skip_serializing_if = "Option::is_none")]
    names: Option<Box<[Option<BoundName>; 2]>>,
    regions: usize,
    /// Keys per second.
    reads: f32,
    pub(super) writes: f32,
    /// The busiest of the regions, the store that served it, and its clients.
    pub(super) region: u64,
    leader: u64,
    clients: Vec<String>,
}

pub(super) fn from_samples(view: &ClusterView, answers: &[(StoreId, SampleResponse)]) -> Vec<Band> {
    if answers.iter().all(|(_, it)| it.regions.is_empty()) {
        return Vec::new();
    }
    let all: Vec<_> = view.regions.in_key_order().map(|it| &it.region).collect();
    let mut busy = Vec::new();
    for (store, answer) in answers {
        for traffic in &answer.regions {
            let start = view
                .regions
                .get(&GroupId(traffic.region_id))
                .map(|it| &it.region.start);
            let position =
                start.and_then(|start| all.binary_search_by_key(&start, |it| &it.start).ok());
            busy.extend(position.map(|position| (position, traffic, answer, store)));
        }
    }
    busy.sort_by_key(|it| it.0);
    // Group by position among all regions, so that a band's bounds are stable across columns.
    let width = if busy.len() > BANDS_MAX {
        all.len().div_ceil(BANDS_MAX)
    } else {
        1
    };
    let bands = busy
        .chunk_by(|one, next| one.0 / width == next.0 / width)
        .filter_map(|band| {
            let (position, busiest, _, store) = band
                .iter()
                .max_by_key(|it| it.1.keys_read + it.1.keys_written)?;
            let regions = all.chunks(width).nth(position / width)?;
            let (start, end) = (&regions.first()?.start, &regions.last()?.end);
            let names = name_bounds(start, end);
            Some(Band {
                start: to_hex(start),
                end: to_hex(end),
                names: (names != [None, None]).then(|| Box::new(names)),
                regions: regions.len(),
                reads: band
                    .iter()
                    .map(|it| rate(it.1.keys_read, it.2))
                    .sum::<f64>() as f32,
                writes: band
                    .iter()
                    .map(|it| rate(it.1.keys_written, it.2))
                    .sum::<f64>() as f32,
                region: busiest.region_id,
                leader: store.0,
                clients: busiest.clients.clone(),
            })
        });
    bands.collect()
}

/// Returns the start of the user's key at a bound.
fn to_hex(bound: &[u8]) -> String {
    let mut key = memcomparable::decode(bound).unwrap_or_else(|| bound.to_vec());
    key.truncate(KEY_BYTES_MAX);
    hex::encode(key)
}
