//! The flags that select a range of keys.

use bytes::Bytes;
use tinykv_records::text::escaped;

use crate::failure::Failure;
use crate::global::Global;

/// The key range of a command: either a prefix, or a start key and an end key.
#[derive(Debug, clap::Args)]
pub struct Range {
    /// Start key, in the format of --format [default: the first key]
    #[arg(value_name = "FROM")]
    from: Option<String>,
    /// End key, exclusive [default: none]
    #[arg(value_name = "TO", requires = "from")]
    to: Option<String>,
    /// All keys with this prefix
    #[arg(long, value_name = "KEY", conflicts_with = "from")]
    prefix: Option<String>,
}

impl Range {
    /// Returns the text of the start key, and whether an end key follows it.
    pub fn start_text(&self) -> Option<(&str, bool)> {
        Some((self.from.as_deref()?, self.to.is_some()))
    }

    /// Returns the text of the end key, or else of the start key.
    pub fn last_text(&self) -> Option<&str> {
        self.to.as_deref().or(self.from.as_deref())
    }

    /// Returns the start key and the exclusive end key. An empty end key means unbounded.
    pub fn bounds(&self, global: &Global) -> Result<(Bytes, Bytes), Failure> {
        let parse = |text: &Option<String>| -> Result<Bytes, Failure> {
            text.as_ref()
                .map_or(Ok(Bytes::new()), |text| global.parse_key(text))
        };
        match &self.prefix {
            Some(prefix) => {
                let prefix = global.parse_key(prefix)?;
                let end = prefix_end(&prefix);
                Ok((prefix, end))
            }
            None => {
                let (from, to) = (parse(&self.from)?, parse(&self.to)?);
                check_order(&from, &to)?;
                Ok((from, to))
            }
        }
    }
}

/// Refuses a range that ends before it starts, because its empty result would look like an answer.
pub fn check_order(start: &[u8], end: &[u8]) -> Result<(), Failure> {
    if end.is_empty() || start <= end {
        return Ok(());
    }
    Err(Failure::Refused(format!(
        "the range ends before it starts: give the lower key first, as in `{}` to `{}`",
        escaped(end),
        escaped(start)
    )))
}

/// Returns the exclusive end of the range that holds only `key`.
pub fn key_end(key: &[u8]) -> Bytes {
    if key.len() < tinykv_keys::KEY_BYTES_MAX {
        [key, &[0]].concat().into()
    } else {
        prefix_end(key)
    }
}

/// Returns the exclusive end of the key range with `prefix`, or an empty key if the range is
/// unbounded.
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    tinykv_keys::prefix_end(prefix).into()
}

#[cfg(test)]
mod tests {
    use super::prefix_end;

    #[test]
    fn a_prefix_range_ends_at_the_next_prefix() {
        assert_eq!(prefix_end(b"ab").as_ref(), b"ac");
        assert_eq!(prefix_end(b"a\xff\xff").as_ref(), b"b");
        assert_eq!(prefix_end(b"\xff").as_ref(), b"");
        assert_eq!(prefix_end(b"").as_ref(), b"");
    }
}
