//! Selects stores or members by their labels.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// A set of labels. A process matches if, for each key, it has one of the listed values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selector(BTreeMap<String, BTreeSet<String>>);

impl Selector {
    /// Returns whether it has no labels, and thus matches every process.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether a process with these labels matches.
    pub fn matches(&self, labels: &BTreeMap<String, String>) -> bool {
        self.0
            .iter()
            .all(|(key, values)| labels.get(key).is_some_and(|it| values.contains(it)))
    }

    /// Returns the keys and values in order.
    pub fn iter(&self) -> impl Iterator<Item = (&String, &String)> {
        self.0
            .iter()
            .flat_map(|(key, values)| values.iter().map(move |value| (key, value)))
    }
}

impl FromIterator<(String, String)> for Selector {
    fn from_iter<I: IntoIterator<Item = (String, String)>>(labels: I) -> Selector {
        let mut selector = Selector::default();
        for (key, value) in labels {
            selector.0.entry(key).or_default().insert(value);
        }
        selector
    }
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let labels: Vec<_> = self
            .iter()
            .map(|(key, value)| format!("{key}={value}"))
            .collect();
        f.write_str(&labels.join(","))
    }
}
