//! Kept prefixes, whose keys are never divided by a split, for applications that update them
//! atomically.
//!
//! A split key inside such a prefix is moved to one of the prefix's boundaries.

use std::collections::BTreeSet;

use bytes::Bytes;
use tinykv_keys::{Bounds, RoutingKey};
use tinykv_replica::{Decoder, Encoder, FormatError, Region};

use super::{Refusal, Reply, RowChange, State};

/// Maximum number of kept prefixes. All of them are stored in one row.
const PREFIXES_MAX: usize = 1_000;

/// Maximum length of a prefix in bytes.
const PREFIX_BYTES_MAX: usize = 1 << 10;

/// The set of kept prefixes of raw keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeptPrefixes(BTreeSet<Bytes>);

impl KeptPrefixes {
    /// Returns all prefixes in sorted order.
    pub fn iter(&self) -> impl Iterator<Item = &Bytes> {
        self.0.iter()
    }

    /// Returns the shortest prefix whose keys a split at this routing key would divide.
    pub fn prefix_divided_at(&self, key: &[u8]) -> Option<&Bytes> {
        let parts = |prefix: &&Bytes| key.starts_with(prefix) && key != **prefix;
        self.0.iter().find(parts)
    }

    /// Returns `key` unless it would divide a prefix. Otherwise returns the start of that prefix,
    /// or its end if the region cannot be split at the start.
    ///
    /// # Errors
    /// Returns the prefix if the region contains no keys outside it.
    pub fn adjust_split_key(&self, region: &Region, key: Bytes) -> Result<Bytes, &Bytes> {
        let Some(prefix) = self.prefix_divided_at(&key) else {
            return Ok(key);
        };
        let bounds = Bounds::new(&region.start, &region.end);
        let edges = [Some(prefix.to_vec()), prefix_end(prefix)];
        let mut edges = edges.into_iter().flatten();
        let edge = edges.find_map(|edge| {
            let edge = RoutingKey::cut_before_raw(&edge);
            bounds.can_split_at(&edge).then(|| edge.into_bytes())
        });
        edge.map(Bytes::from).ok_or(prefix)
    }

    pub(super) fn encode(&self, out: &mut Encoder) {
        out.list(&self.0, Encoder::bytes);
    }

    pub(super) fn decode(from: &mut Decoder<'_>) -> Result<KeptPrefixes, FormatError> {
        from.list(Decoder::bytes).map(KeptPrefixes)
    }
}

/// Returns the first key after all keys with the prefix, or `None` if there is none.
pub(super) fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte != u8::MAX)?;
    let mut key = prefix[..=last].to_vec();
    key[last] += 1;
    Some(key)
}

impl State {
    /// Returns the prefixes whose keys stay in one region.
    pub fn kept_prefixes(&self) -> &KeptPrefixes {
        &self.kept_prefixes
    }

    pub(super) fn keep_prefix(
        &mut self,
        prefix: Bytes,
        changes: &mut Vec<RowChange>,
    ) -> Result<Reply, Refusal> {
        self.check_no_rule_divides(&prefix)?;
        let kept = &mut self.kept_prefixes.0;
        if !(1..=PREFIX_BYTES_MAX).contains(&prefix.len()) {
            let what = format!("a prefix must have 1 to {PREFIX_BYTES_MAX} bytes");
            return Err(Refusal::OutOfRange { what });
        }
        if kept.len() >= PREFIXES_MAX && !kept.contains(&prefix) {
            let what = format!("{PREFIXES_MAX} prefixes are kept already: release one first");
            return Err(Refusal::OutOfRange { what });
        }
        if kept.insert(prefix) {
            changes.push(RowChange::put_kept_prefixes(&self.kept_prefixes));
        }
        Ok(Reply::Done)
    }

    pub(super) fn release_prefix(&mut self, prefix: &Bytes, changes: &mut Vec<RowChange>) -> Reply {
        if self.kept_prefixes.0.remove(prefix) {
            changes.push(RowChange::put_kept_prefixes(&self.kept_prefixes));
        }
        Reply::Done
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn placed(start: &'static str, end: &'static str, key: &'static str) -> Result<String, String> {
        let kept = ["a", "user:", "user:4", "\u{7f}"].map(Bytes::from);
        let kept = KeptPrefixes(kept.into());
        let region = Region {
            start: Bytes::from(start),
            end: Bytes::from(end),
            ..Region::default()
        };
        let text = |key: &Bytes| String::from_utf8_lossy(key).into_owned();
        let placed = kept.adjust_split_key(&region, Bytes::from(key));
        placed.map(|key| text(&key)).map_err(text)
    }

    #[test]
    fn a_split_key_moves_to_the_edge_of_a_kept_prefix() {
        for (start, end, key, expected) in [
            ("", "", "b", Ok("b")),
            ("", "", "a", Ok("a")),
            ("", "", "abc", Ok("a")),
            ("a", "", "abc", Ok("b")),
            ("ab", "", "abc", Ok("b")),
            ("a", "b", "abc", Err("a")),
            ("", "", "user:42", Ok("user:")),
            ("user:", "", "user:42", Ok("user;")),
            ("user:3", "user:5", "user:4", Err("user:")),
        ] {
            let expected = expected.map(String::from).map_err(String::from);
            assert_eq!(
                placed(start, end, key),
                expected,
                "{key} in [{start}, {end})"
            );
        }
    }

    #[test]
    fn a_prefix_of_only_ff_bytes_has_no_upper_bound() {
        assert_eq!(prefix_end(b"a\xff"), Some(b"b".to_vec()));
        assert_eq!(prefix_end(b"\xff\xff"), None);
    }
}
