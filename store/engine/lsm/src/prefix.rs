//! Rules for extracting the key prefix that a filter indexes.

use crate::codec::Malformed;

/// A rule that strips a fixed-length suffix from some keys, so that a filter treats all versions of
/// a key as one.
///
/// The rule is data rather than code, and every table records it. A reader therefore knows how a
/// table's filter was built, even if the options have changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PrefixRule {
    /// Length of the stripped suffix, in bytes.
    suffix_bytes: u8,
    /// A bitmap of the first bytes of the keys to which the rule applies.
    first_bytes: [u64; 4],
}

/// Size of an encoded rule, in bytes.
const ENCODED_BYTES: usize = 1 + 32;

impl PrefixRule {
    /// Creates a rule that strips the last `suffix_bytes` from every key that starts with one of
    /// `first_bytes`, unless nothing would remain. Other keys are unchanged.
    pub fn new(suffix_bytes: u8, first_bytes: &[u8]) -> PrefixRule {
        let mut rule = PrefixRule {
            suffix_bytes,
            first_bytes: [0; 4],
        };
        for byte in first_bytes {
            rule.first_bytes[usize::from(byte / 64)] |= 1 << (byte % 64);
        }
        rule
    }

    /// Returns the key without its suffix, or the whole key if the rule does not apply.
    pub fn prefix<'a>(&self, key: &'a [u8]) -> &'a [u8] {
        let cut = key.len().saturating_sub(usize::from(self.suffix_bytes));
        if cut > 0 && self.applies_to(key) {
            &key[..cut]
        } else {
            key
        }
    }

    /// Returns whether the rule maps every key that consists of `prefix` and `suffix_bytes` more
    /// bytes to exactly `prefix`.
    pub(crate) fn yields_prefix(&self, prefix: &[u8], suffix_bytes: usize) -> bool {
        suffix_bytes == usize::from(self.suffix_bytes) && self.applies_to(prefix)
    }

    fn applies_to(&self, key: &[u8]) -> bool {
        key.first()
            .is_some_and(|byte| self.first_bytes[usize::from(byte / 64)] >> (byte % 64) & 1 == 1)
    }

    pub(crate) fn encode(&self) -> [u8; ENCODED_BYTES] {
        let mut out = [self.suffix_bytes; ENCODED_BYTES];
        out[1..].copy_from_slice(self.first_bytes.map(u64::to_le_bytes).as_flattened());
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<PrefixRule, Malformed> {
        let bytes: &[u8; ENCODED_BYTES] = bytes
            .try_into()
            .map_err(|_| Malformed("a prefix rule has the wrong length"))?;
        let mut rule = PrefixRule::new(bytes[0], &[]);
        for (word, bytes) in rule.first_bytes.iter_mut().zip(bytes[1..].as_chunks().0) {
            *word = u64::from_le_bytes(*bytes);
        }
        Ok(rule)
    }
}

#[cfg(test)]
mod tests {
    use super::PrefixRule;

    #[test]
    fn only_keys_that_match_the_rule_lose_their_suffix() {
        let rule = PrefixRule::new(3, b"vw\xff\0");
        for (key, prefix) in [
            ("", ""),
            ("v", "v"),
            ("v12", "v12"),
            ("v123", "v"),
            ("w-key123", "w-key"),
            ("x-key123", "x-key123"),
        ] {
            assert_eq!(rule.prefix(key.as_bytes()), prefix.as_bytes(), "{key}");
        }
        assert_eq!(rule.prefix(&[0xff; 5]), [0xff; 2]);
        assert_eq!(rule.prefix(&[0; 5]), [0; 2]);
        assert!(rule.yields_prefix(b"v", 3));
        assert!(!rule.yields_prefix(b"v", 4));
        assert!(!rule.yields_prefix(b"x", 3));
        assert!(!rule.yields_prefix(b"", 3));
    }

    #[test]
    fn a_rule_survives_the_round_trip() {
        let all: Vec<u8> = (0..=255).collect();
        for rule in [
            PrefixRule::new(0, b""),
            PrefixRule::new(8, b"az\x40\x3f"),
            PrefixRule::new(255, &all),
        ] {
            assert_eq!(PrefixRule::decode(&rule.encode()), Ok(rule));
        }
        assert!(PrefixRule::decode(&[0; 32]).is_err());
        assert!(PrefixRule::decode(&[0; 34]).is_err());
    }
}
