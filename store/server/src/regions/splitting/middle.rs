//! Finds a key that divides a region roughly in half.

use bytes::Bytes;
use tinykv_keys::{RoutingKey, engine};
use tinykv_lsm::{Lsm, LsmError};
use tinykv_machine::space;
use tinykv_replica::{KeyRange, Region};

use super::separator;

/// Maximum number of keys scanned to find the middle of a region whose table indexes do not yield
/// one.
const SCAN_KEYS_MAX: usize = 10_000;
/// Maximum number of bytes scanned to find the middle.
const SCAN_BYTES_MAX: u64 = 32 << 20;

/// Returns a short boundary near the middle of the region by size, or `None` if no boundary leaves data
/// on both sides. Reads index blocks and, for a small region, its keys.
///
/// A region holds several kinds of data, each in its own engine range. The middle of the largest
/// range is used. If others are large too, later splits divide them.
pub fn find_split_key(lsm: &Lsm, region: &Region) -> Result<Option<RoutingKey>, LsmError> {
    let ranges = space::sized_ranges(region).into_iter();
    let mut ranges: Vec<(u64, KeyRange)> = ranges
        .map(|range| (lsm.approximate_size(&range.start, &range.end), range))
        .collect();
    ranges.sort_by_key(|(size, _)| std::cmp::Reverse(*size));
    for (size, range) in &ranges {
        // A table that two regions share must be rewritten when one of them moves.
        let is_large = *size >= lsm.options().table_bytes_max / 2;
        let aligned = is_large.then(|| lsm.table_start_near_middle(&range.start, &range.end));
        let middle = aligned
            .flatten()
            .or_else(|| lsm.approximate_middle(&range.start, &range.end));
        if let Some(key) = middle
            && let Some(boundary) = separator_at(lsm, region, &key)?
        {
            return Ok(Some(boundary));
        }
    }
    for (_, range) in &ranges {
        if let Some(boundary) = middle_by_scan(lsm, region, range)? {
            return Ok(Some(boundary));
        }
    }
    Ok(None)
}

/// Returns the separator before an engine key, if the region has data on both sides. For a page of the
/// region's first key, returns the separator after that collection.
fn separator_at(
    lsm: &Lsm,
    region: &Region,
    engine_key: &[u8],
) -> Result<Option<RoutingKey>, LsmError> {
    let after = engine::attached_key(engine_key)
        .map(|key| RoutingKey::cut_before_raw(&[&key[..], &[0]].concat()));
    let boundaries = engine::boundary_before(engine_key).into_iter().chain(after);
    separator::find_first(lsm, region, boundaries)
}

/// Returns the middle of the data that a bounded scan reads from the start of a range.
fn middle_by_scan(
    lsm: &Lsm,
    region: &Region,
    range: &KeyRange,
) -> Result<Option<RoutingKey>, LsmError> {
    let snapshot = lsm.snapshot();
    let mut iter = snapshot.iter(&range.start, &range.end)?.with_headers_only();
    // Each key, with the number of bytes before it.
    let mut keys: Vec<(Bytes, u64)> = Vec::new();
    let mut bytes = 0;
    while keys.len() < SCAN_KEYS_MAX && bytes < SCAN_BYTES_MAX && iter.next()? {
        keys.push((Bytes::copy_from_slice(iter.key()), bytes));
        bytes += (iter.key().len() + iter.value_len()) as u64;
    }
    // Skip the first key, because a split there would leave the lower part empty.
    let candidates = keys.get(1..).unwrap_or_default();
    let closest = candidates
        .iter()
        .min_by_key(|(_, before)| before.abs_diff(bytes / 2));
    closest.map_or(Ok(None), |(key, _)| separator_at(lsm, region, key))
}

#[cfg(test)]
mod tests {
    use tinykv_env::OsEnv;
    use tinykv_lsm::{LsmOptions, WriteBatch};

    use super::*;

    fn tree(pairs: &[(Vec<u8>, usize)]) -> (Lsm, tempfile::TempDir) {
        let dir = tempfile::tempdir().expect("temp dir");
        let lsm = Lsm::open(OsEnv::shared(), dir.path(), LsmOptions::default()).expect("open");
        let mut batch = WriteBatch::new();
        for (key, length) in pairs {
            batch.put(Bytes::from(key.clone()), Bytes::from(vec![0; *length]));
        }
        lsm.write(&batch).expect("write");
        (lsm, dir)
    }

    fn found(
        pairs: &[(Vec<u8>, usize)],
        start: &'static [u8],
        end: &'static [u8],
    ) -> Option<String> {
        let (lsm, _dir) = tree(pairs);
        let region = Region {
            start: Bytes::from_static(start),
            end: Bytes::from_static(end),
            ..Region::default()
        };
        let key = find_split_key(&lsm, &region).expect("read")?;
        assert!(space::bounds(&region).can_split_at(&key));
        Some(key.to_string())
    }

    fn raw(keys: &[(&str, usize)]) -> Vec<(Vec<u8>, usize)> {
        let at = |(key, length): &(&str, usize)| (engine::raw(key.as_bytes()), *length);
        keys.iter().map(at).collect()
    }

    #[test]
    fn a_region_with_few_keys_is_split_by_size() {
        let even = raw(&[("a", 9), ("b", 9), ("c", 9), ("d", 9)]);
        assert_eq!(found(&even, b"", b"").as_deref(), Some("c"));
        let heavy_end = raw(&[("a", 9), ("b", 9), ("c", 9), ("d", 1000)]);
        assert_eq!(found(&heavy_end, b"", b"").as_deref(), Some("d"));
        let heavy_start = raw(&[("a", 1000), ("b", 9), ("c", 9), ("d", 9)]);
        assert_eq!(found(&heavy_start, b"", b"").as_deref(), Some("b"));
        // Only keys in the region count.
        assert_eq!(found(&even, b"a", b"c").as_deref(), Some("b"));
    }

    #[test]
    fn a_region_with_fewer_than_two_keys_has_no_split_key() {
        assert_eq!(found(&[], b"", b""), None);
        let one = raw(&[("b", 9)]);
        assert_eq!(found(&one, b"", b""), None);
        let outside = raw(&[("b", 9), ("x", 9), ("y", 9)]);
        assert_eq!(found(&outside, b"a", b"c"), None);
    }

    #[test]
    fn a_region_with_many_keys_is_split_about_in_half() {
        let pairs: Vec<_> = (0..4000_u32)
            .map(|number| (engine::raw(format!("k{number:05}").as_bytes()), 100))
            .collect();
        let middle = found(&pairs, b"", b"").expect("there is one");
        assert!(("k01000".."k03000").contains(&middle.as_str()), "{middle}");
    }

    #[test]
    fn split_keys_in_keyspaces_are_encoded() {
        let keys = [&b"r\0\0\0a"[..], b"r\0\0\0b", b"r\0\0\0c"];
        let pairs: Vec<_> = keys
            .iter()
            .map(|key| (engine::keyspace_raw(key), 9))
            .collect();
        let (lsm, _dir) = tree(&pairs);
        let boundary = find_split_key(&lsm, &Region::default())
            .expect("read")
            .expect("found");
        let decoded = tinykv_keys::memcomparable::decode(boundary.as_bytes());
        assert_eq!(decoded.as_deref(), Some(&b"r\0\0\0b"[..]));
    }
}
