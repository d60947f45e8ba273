//! Lists the keys that were not copied.

use std::fmt::Display;

use tinykv_records::text::escaped;

/// Maximum number of keys that a report names for each reason, and in all.
const KEYS_PER_REASON_MAX: usize = 10;
const KEYS_MAX: usize = 50;

/// A number of keys, with descriptions of the first.
#[derive(Default)]
pub(crate) struct Report {
    pub(crate) count: u64,
    named: Vec<String>,
}

impl Report {
    pub(crate) fn add(&mut self, database: impl Display, name: &[u8], reason: &str) {
        self.count += 1;
        let alike = self.named.iter().filter(|it| it.ends_with(reason));
        if self.named.len() < KEYS_MAX && alike.count() < KEYS_PER_REASON_MAX {
            let name = escaped(name);
            self.named.push(format!(
                "\n  `{name:.200}` of database {database}: {reason}"
            ));
        }
    }

    pub(crate) fn describe(&self, what: &str) -> Option<String> {
        (self.count > 0).then(|| format!("{what}: {}{}", self.count, self.named.concat()))
    }
}
