//! Recognizes the Lua scripts that clients use for locking.
//!
//! There is no interpreter. A script is tokenized and normalized, ignoring comments, whitespace,
//! quote style, the case of strings and variable names. The result is looked up among the known
//! scripts, each of which maps to one step on one key.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::LazyLock;

use parking_lot::Mutex;
use ring::digest;

/// Maximum number of cached digests. Beyond it, the lowest digests are evicted, and clients resend
/// the script text.
const DIGESTS_MAX: usize = 1_024;

/// Maximum size of a recognizable script, in bytes.
const SCRIPT_BYTES_MAX: usize = 4_096;

/// The operation that a script performs on `KEYS[1]`, provided that the key's value equals
/// `ARGV[1]`. A time of zero or less is rejected, because scripts differ in how they handle it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Script {
    /// Removes the key. Returns 1 on success, otherwise 0.
    Release,
    /// Like `Release`, but returns -1 if the key does not exist.
    ReleaseOrMissing,
    /// Sets the time to live to `ARGV[2]` milliseconds. Returns 1 on success, otherwise 0.
    Extend,
    /// Like `Extend`, but adds to the remaining time if `ARGV[3]` is 0. Applies only to a key that
    /// has an expiry.
    ExtendOrAdd,
    /// Rewrites the same value with a time to live of `ARGV[2]` milliseconds. Returns 1 on success,
    /// otherwise 0.
    Renew,
    /// Sets the key to `ARGV[1]` for `ARGV[2]` milliseconds if it does not exist. Returns 1 on
    /// success, otherwise 0.
    Acquire,
}

/// The known scripts, each in its simplest form.
const KNOWN_SCRIPTS: &[(Script, &str)] = &[
    (
        Script::Release,
        "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) \
         else return 0 end",
    ),
    (
        Script::Release,
        "local held = redis.call('get', KEYS[1]) if not held or held ~= ARGV[1] then return 0 end \
         redis.call('del', KEYS[1]) return 1",
    ),
    (
        Script::ReleaseOrMissing,
        "local held = redis.call('get', KEYS[1]) if held == ARGV[1] then \
         return redis.call('del', KEYS[1]) elseif held == false then return -1 else return 0 end",
    ),
    (
        Script::Release,
        "local n = 0 for i, k in ipairs(KEYS) do if redis.call('get', k) == ARGV[1] then \
         redis.pcall('del', k) n = n + 1 end end return n",
    ),
    (
        Script::Extend,
        "if redis.call('get', KEYS[1]) == ARGV[1] then \
         return redis.call('pexpire', KEYS[1], ARGV[2]) else return 0 end",
    ),
    (
        Script::Extend,
        "local held = redis.call('get', KEYS[1]) if not held or held ~= ARGV[1] then return 0 end \
         redis.call('pexpire', KEYS[1], ARGV[2]) return 1",
    ),
    (
        Script::Extend,
        "local held = redis.call('get', KEYS[1]) if not held or held ~= ARGV[1] then return 0 end \
         if tonumber(ARGV[2]) > 0 then redis.call('pexpire', KEYS[1], ARGV[2]) end return 1",
    ),
    (
        Script::ExtendOrAdd,
        "local held = redis.call('get', KEYS[1]) if not held or held ~= ARGV[1] then return 0 end \
         local left = redis.call('pttl', KEYS[1]) if not left then left = 0 end \
         if left < 0 then return 0 end \
         local ms = ARGV[2] if ARGV[3] == '0' then ms = ARGV[2] + left end \
         redis.call('pexpire', KEYS[1], ms) return 1",
    ),
    (
        Script::ExtendOrAdd,
        "local held = redis.call('get', KEYS[1]) if not held or held ~= ARGV[1] then return 0 end \
         local left = redis.call('pttl', KEYS[1]) if not left then left = 0 end \
         if left < 0 then return 0 end \
         local ms = ARGV[2] if ARGV[3] == '0' then ms = ARGV[2] + left end \
         if tonumber(ms) <= 0 then return 1 end redis.call('pexpire', KEYS[1], ms) return 1",
    ),
    (
        Script::Renew,
        "for i, k in ipairs(KEYS) do if redis.call('get', k) ~= ARGV[1] then return 0 end end \
         for i, k in ipairs(KEYS) do redis.call('set', k, ARGV[1], 'px', ARGV[2]) end return #KEYS",
    ),
    (
        Script::Acquire,
        "for i, k in ipairs(KEYS) do if redis.call('exists', k) == 1 then return 0 end end \
         for i, k in ipairs(KEYS) do redis.call('set', k, ARGV[1], 'px', ARGV[2]) end return #KEYS",
    ),
];

static BY_NORMALIZED_TEXT: LazyLock<BTreeMap<String, Script>> = LazyLock::new(|| {
    let known = KNOWN_SCRIPTS.iter();
    known
        .map(|(script, text)| (normalize(text.as_bytes()), *script))
        .collect()
});

/// The scripts that clients have sent to this store, keyed by digest.
#[derive(Debug, Default)]
pub(crate) struct Scripts {
    by_digest: Mutex<BTreeMap<String, Script>>,
}

impl Scripts {
    /// Recognizes a script and caches it under its digest. Returns the script and the digest, or
    /// `None` if it is unknown.
    pub(crate) fn recognize(&self, text: &[u8]) -> Option<(Script, String)> {
        if text.len() > SCRIPT_BYTES_MAX {
            return None;
        }
        let script = *BY_NORMALIZED_TEXT.get(&normalize(text))?;
        let digest = sha1(text);
        let mut by_digest = self.by_digest.lock();
        by_digest.insert(digest.clone(), script);
        while by_digest.len() > DIGESTS_MAX {
            by_digest.pop_first();
        }
        Some((script, digest))
    }

    /// Looks up a cached script by its digest.
    pub(crate) fn find(&self, digest: &[u8]) -> Option<Script> {
        let digest = std::str::from_utf8(digest).ok()?.to_ascii_lowercase();
        self.by_digest.lock().get(&digest).copied()
    }

    /// Clears the cache.
    pub(crate) fn clear(&self) {
        self.by_digest.lock().clear();
    }
}

/// Normalizes a script into tokens, with variables numbered in order of first appearance.
fn normalize(text: &[u8]) -> String {
    const NAMES: [&str; 21] = [
        "if", "then", "else", "elseif", "end", "return", "local", "for", "in", "do", "not",
        "false", "redis", "call", "pcall", "ipairs", "KEYS", "ARGV", "and", "or", "tonumber",
    ];
    let mut variables: Vec<&[u8]> = Vec::new();
    let mut out = String::new();
    let mut rest = text;
    while let Some(&first) = rest.first() {
        let length = match first {
            b'-' if rest.starts_with(b"--") => {
                let end = rest.iter().position(|byte| *byte == b'\n');
                rest = &rest[end.unwrap_or(rest.len())..];
                continue;
            }
            _ if first.is_ascii_whitespace() || first == b';' => {
                rest = &rest[1..];
                continue;
            }
            b'\'' | b'"' => {
                let end = rest[1..].iter().position(|byte| *byte == first);
                end.map_or(rest.len(), |end| end + 2)
            }
            b'=' | b'~' if rest.get(1) == Some(&b'=') => 2,
            _ if is_word(first) => {
                let end = rest.iter().position(|byte| !is_word(*byte));
                end.unwrap_or(rest.len())
            }
            _ => 1,
        };
        let (word, behind) = rest.split_at(length);
        rest = behind;
        let is_name = first.is_ascii_alphabetic() || first == b'_';
        if is_name && !NAMES.iter().any(|name| name.as_bytes() == word) {
            let known = variables.iter().position(|variable| *variable == word);
            let at = known.unwrap_or(variables.len());
            if known.is_none() {
                variables.push(word);
            }
            out.push_str(&format!("${at}"));
        } else if matches!(first, b'\'' | b'"') {
            let inner = word[1..].strip_suffix(&[first]).unwrap_or(&word[1..]);
            out.push_str(&format!("'{}'", inner.to_ascii_lowercase().escape_ascii()));
        } else {
            out.push_str(&word.escape_ascii().to_string());
        }
        out.push(' ');
    }
    out
}

fn is_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}

/// Returns the hexadecimal SHA-1 digest (RFC 3174) by which clients identify a script.
fn sha1(text: &[u8]) -> String {
    let sum = digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, text);
    sum.as_ref().iter().fold(String::new(), |mut digest, byte| {
        write!(digest, "{byte:02x}").expect("a string takes all");
        digest
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sha1_matches_the_reference_digests() {
        assert_eq!(sha1(b""), "da39a3ee5e6b4b0d3255bfef95601890afd80709");
        assert_eq!(sha1(b"abc"), "a9993e364706816aba3e25717850c26c9cd0d89d");
        assert_eq!(
            sha1(&[b'a'; 1000]),
            "291e9a6c66994949b57ba5e650361e98fc36b1ba"
        );
    }

    #[test]
    fn a_lock_script_is_recognized_regardless_of_formatting() {
        let scripts = Scripts::default();
        let text = b"-- unlock\nif redis.call(\"GET\",KEYS[1])==ARGV[1] then\n\treturn \
                     redis.call(\"DEL\", KEYS[1]);\nelse return 0 end -- done";
        let (script, digest) = scripts.recognize(text).expect("known");
        assert_eq!(script, Script::Release);
        assert_eq!(scripts.find(digest.to_uppercase().as_bytes()), Some(script));
        scripts.clear();
        assert_eq!(scripts.find(digest.as_bytes()), None);
    }

    #[test]
    fn a_script_with_different_behavior_is_not_recognized() {
        for text in [
            "",
            "return 1",
            "'",
            "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[2]) \
             else return 0 end",
            "if redis.call('get', KEYS[1]) == ARGV[2] then return redis.call('del', KEYS[1]) \
             else return 0 end",
            "local a = redis.call('get', KEYS[1]) if not b or a ~= ARGV[1] then return 0 end \
             redis.call('del', KEYS[1]) return 1",
        ] {
            assert_eq!(
                Scripts::default().recognize(text.as_bytes()),
                None,
                "{text}"
            );
        }
        assert_eq!(
            BY_NORMALIZED_TEXT.len(),
            KNOWN_SCRIPTS.len(),
            "no two are the same"
        );
    }
}
