//! Redis's glob patterns for keys: `*`, `?`, `[a-c]`, `[^x]`, and `\` to escape any of these.

use bytes::Bytes;

/// Returns whether the pattern matches all of `text`. At worst, this takes time proportional to the
/// product of their lengths.
pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
    let mut steps = u64::MAX;
    matches_within(pattern, text, &mut steps) == Some(true)
}

/// Like [`matches()`], but deducts each examined byte of the pattern from `steps`. Returns `None` if the
/// steps do not suffice.
pub fn matches_within(pattern: &[u8], text: &[u8], steps: &mut u64) -> Option<bool> {
    let (mut at, mut seen) = (0, 0);
    // The backtracking point: the pattern offset after the last `*`, and the text offset it has
    // consumed up to.
    let mut star: Option<(usize, usize)> = None;
    loop {
        *steps = steps.checked_sub(1)?;
        if pattern.get(at) == Some(&b'*') {
            at += 1;
            if at == pattern.len() {
                return Some(true);
            }
            star = Some((at, seen));
            continue;
        }
        match text.get(seen) {
            None => return Some(at == pattern.len()),
            Some(byte) => {
                if let Some(next) = match_element(pattern, at, *byte, steps) {
                    (at, seen) = (next, seen + 1);
                    continue;
                }
            }
        }
        let Some((behind, swallowed)) = star else {
            return Some(false);
        };
        star = Some((behind, swallowed + 1));
        (at, seen) = (behind, swallowed + 1);
    }
}

/// Returns the literal prefix that every matching text starts with.
pub fn prefix(pattern: &[u8]) -> Bytes {
    let mut prefix = Vec::new();
    let mut rest = pattern;
    loop {
        let (byte, after) = match rest {
            [] | [b'*' | b'?' | b'[', ..] => return Bytes::from(prefix),
            [b'\\', escaped, after @ ..] => (*escaped, after),
            [byte, after @ ..] => (*byte, after),
        };
        prefix.push(byte);
        rest = after;
    }
}

/// Returns the exclusive end of the key range with `prefix`, or an empty key if the range is
/// unbounded.
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    let end = prefix.iter().rposition(|byte| *byte != 0xFF);
    let Some(end) = end else {
        return Bytes::new();
    };
    let mut behind = prefix[..=end].to_vec();
    behind[end] += 1;
    Bytes::from(behind)
}

/// Matches `byte` against the pattern element at `at`, which must not be `*`. Returns the offset of
/// the next element on a match.
fn match_element(pattern: &[u8], at: usize, byte: u8, steps: &mut u64) -> Option<usize> {
    match &pattern[at..] {
        [] => None,
        [b'?', ..] => Some(at + 1),
        [b'[', class @ ..] => {
            let (found, length) = match_class(class, byte);
            *steps = steps.saturating_sub(length as u64);
            found.then_some(at + 1 + length)
        }
        [b'\\', escaped, ..] => (*escaped == byte).then_some(at + 2),
        [literal, ..] => (*literal == byte).then_some(at + 1),
    }
}

/// Returns whether a character class matches `byte`, and the length of the class. `class` starts
/// after the `[`. An unclosed class extends to the end of the pattern, as in Redis.
fn match_class(class: &[u8], byte: u8) -> (bool, usize) {
    let (mut rest, negated) = match class {
        [b'^', rest @ ..] => (rest, true),
        _ => (class, false),
    };
    let mut found = false;
    loop {
        rest = match rest {
            [] => break,
            [b']', after @ ..] => {
                rest = after;
                break;
            }
            [b'\\', escaped, after @ ..] => {
                found |= *escaped == byte;
                after
            }
            [low, b'-', high, after @ ..] => {
                let (low, high) = (*low.min(high), *low.max(high));
                found |= (low..=high).contains(&byte);
                after
            }
            [literal, after @ ..] => {
                found |= *literal == byte;
                after
            }
        };
    }
    (found != negated, class.len() - rest.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_as_in_redis() {
        for (pattern, yes, no) in [
            ("", &[""][..], &["a"][..]),
            ("*", &["", "a", "abc"], &[]),
            ("a*c", &["ac", "abc", "accc"], &["a", "cab", "acb"]),
            ("**b", &["b", "abb"], &["a"]),
            ("h?llo", &["hello", "hallo"], &["hllo", "heello"]),
            ("h[ae]llo", &["hello", "hallo"], &["hillo"]),
            ("h[^e]llo", &["hallo"], &["hello", "hllo"]),
            ("h[a-b]llo", &["hallo", "hbllo"], &["hcllo"]),
            ("h[b-a]llo", &["hallo"], &["hcllo"]),
            (r"h\*llo", &["h*llo"], &["hello"]),
            (r"[\]]", &["]"], &["\\"]),
            ("[ab", &["a"], &["c"]),
            (r"a\", &[r"a\"], &["a"]),
            ("a*b*c*d", &["abcd", "axbxcxd"], &["abdc"]),
        ] {
            for text in yes {
                assert!(
                    matches(pattern.as_bytes(), text.as_bytes()),
                    "{pattern} {text}"
                );
            }
            for text in no {
                assert!(
                    !matches(pattern.as_bytes(), text.as_bytes()),
                    "{pattern} {text}"
                );
            }
        }
    }

    #[test]
    fn many_wildcards_do_not_cause_exponential_backtracking() {
        let pattern = b"*a".repeat(2048);
        assert!(!matches(&pattern, &b"a".repeat(2048 - 1)));
        assert!(matches(&pattern, &b"ab".repeat(4096)[..8191]));
    }

    #[test]
    fn a_literal_prefix_bounds_the_key_range() {
        for (pattern, expected) in [
            ("user:*", "user:"),
            (r"a\*b?", "a*b"),
            ("*", ""),
            ("a", "a"),
        ] {
            assert_eq!(prefix(pattern.as_bytes()), expected.as_bytes());
        }
        assert_eq!(prefix_end(b"ab"), b"ac".as_slice());
        assert_eq!(prefix_end(b"a\xFF\xFF"), b"b".as_slice());
        assert_eq!(prefix_end(b"\xFF"), b"".as_slice());
        assert_eq!(prefix_end(b""), b"".as_slice());
    }
}
