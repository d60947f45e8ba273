//! The keys of a cluster or of a copy, as `export` and `watch` print them, in a form that can be compared.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Map, Value};
use tinykv_records::UtcTime;

use super::ctl::Ctl;

/// A longer value is kept as its length and hash.
const VALUE_BYTES_MAX: usize = 100;

/// Keys that expire within this time are left out, because two copies are not read at the same moment.
const EXPIRY_MARGIN: Duration = Duration::from_mins(1);

/// A restore may delay an expiry by 10 s, and placement's time may be 3 s ahead.
const EXPIRY_DIFFERENCE_MAX: Duration = Duration::from_secs(13);

/// The entries by key.
#[derive(Clone, Debug, Default)]
pub(super) struct Contents(BTreeMap<String, Entry>);

#[derive(Clone, Debug, Default)]
struct Entry {
    /// The value of a string, or the type of a collection.
    value: String,
    /// The elements of a collection, by the name of their field. A feed has none.
    elements: BTreeMap<String, Vec<String>>,
    expires_at: Option<UtcTime>,
}

/// A line of `watch` or `export`.
#[derive(Debug, Deserialize)]
pub(super) struct Line {
    /// Absent in an export.
    event: Option<String>,
    #[serde(alias = "key_base64")]
    pub(super) key: String,
    #[serde(alias = "value_base64", alias = "type")]
    pub(super) value: Option<String>,
    end_key: Option<String>,
    expires_at: Option<String>,
    #[serde(flatten)]
    others: Map<String, Value>,
}

impl Contents {
    /// Runs `export` with further arguments.
    pub(super) async fn export(ctl: &Ctl, arguments: &str) -> Result<Contents, String> {
        let line = format!("export --records jsonl {arguments}");
        let (printed, mut contents) = (ctl.run(line.trim_end()).await?, Contents::default());
        for line in serde_json::Deserializer::from_slice(&printed).into_iter() {
            contents.apply(line.map_err(|error| error.to_string())?)?;
        }
        Ok(contents)
    }

    /// Returns the number of keys.
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Applies a change of a feed, or adds a record of an export.
    pub(super) fn apply(&mut self, line: Line) -> Result<(), String> {
        match (line.event.as_deref(), line.value, line.end_key) {
            (Some("delete"), ..) => drop(self.0.remove(&line.key)),
            (Some("delete_range"), _, Some(end)) => {
                let deleted = self.0.extract_if(line.key..end, |_, _| true);
                deleted.for_each(drop);
            }
            (event, Some(value), _) => {
                let entry = self.0.entry(line.key).or_default();
                entry.value = abbreviate(value);
                // Only the first record of a collection has its expiry.
                if event.is_some() || line.expires_at.is_some() {
                    let time = line.expires_at.as_deref().map(UtcTime::parse);
                    entry.expires_at = time.transpose()?;
                }
                if event.is_none() {
                    entry.add_elements(line.others);
                }
            }
            (event, ..) => return Err(format!("{event:?} of {:?} has no value", line.key)),
        }
        Ok(())
    }

    /// Drops the elements of collections, for a comparison with a feed.
    pub(super) fn without_elements(mut self) -> Contents {
        self.0.values_mut().for_each(|it| it.elements.clear());
        self
    }

    /// Describes the first key in which `copy` differs.
    pub(super) fn difference(&self, copy: &Contents) -> Option<String> {
        let soon = UtcTime::now().plus(EXPIRY_MARGIN);
        let lasts = |entry: &&Entry| entry.expires_at.is_none_or(|it| it > soon);
        self.0.keys().chain(copy.0.keys()).find_map(|key| {
            match (self.0.get(key).filter(lasts), copy.0.get(key).filter(lasts)) {
                (None, None) => None,
                (Some(own), Some(copied)) if own.equals(copied) => None,
                (own, copied) => Some(format!("{key:?} is {own:?}, its copy {copied:?}")),
            }
        })
    }
}

impl Entry {
    fn add_elements(&mut self, mut fields: Map<String, Value>) {
        // Where a collection is divided into records is not part of its contents.
        fields.retain(|name, _| name != "more" && name != "offset");
        for (name, field) in fields {
            let is_unordered = name == "members" || name == "fields";
            let elements = self.elements.entry(name).or_default();
            match field {
                Value::Array(more) => elements.extend(more.iter().map(Value::to_string)),
                other => elements.push(other.to_string()),
            }
            if is_unordered {
                elements.sort_unstable();
            }
        }
    }

    fn equals(&self, other: &Entry) -> bool {
        let expires_together = match (self.expires_at, other.expires_at) {
            (Some(one), Some(other)) => {
                one.max(other) <= one.min(other).plus(EXPIRY_DIFFERENCE_MAX)
            }
            (one, other) => one == other,
        };
        expires_together && self.value == other.value && self.elements == other.elements
    }
}

/// Shortens a long value to its beginning, its length and its hash.
pub(super) fn abbreviate(value: String) -> String {
    if value.len() <= VALUE_BYTES_MAX {
        return value;
    }
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    format!("{value:.20}… ({} B, {:x})", value.len(), hasher.finish())
}
