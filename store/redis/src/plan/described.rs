//! Describes planned calls, whose words are not kept.

use std::sync::Arc;

use bytes::Bytes;
use tinykv_types::commands;

use super::{Call, Command, Item, Job, command_of};
use crate::cluster::keyspace::Keyspace;

impl Call {
    /// Returns the raw keys whose values a client may cache after the call. A script counts as reading
    /// the keys that it declares.
    pub(crate) fn cacheable_keys(&self) -> Vec<Bytes> {
        let Call::Job(job) = self else {
            return self.point_reads().unwrap_or_default().to_vec();
        };
        let writes = |it: &Command| {
            commands::find(&it.words[0]).is_some_and(|it| it.flags.contains(&"write"))
        };
        let reads = job.commands().filter(|it| !writes(it));
        reads
            .flat_map(|it| commands::declared_keys(&it.words, it.database))
            .map(|(key, _)| key)
            .collect()
    }

    /// Returns the raw keys without which the call cannot succeed. A `WATCH` has none, because its failure must
    /// reach its transaction.
    pub(crate) fn needed_keys(&self) -> Vec<Bytes> {
        match self {
            Call::Job(job) => job.needed_keys(),
            Call::Set { key, .. } => vec![key.clone()],
            _ => self.point_reads().unwrap_or_default().to_vec(),
        }
    }

    /// Returns the raw keys of a plain write.
    pub(crate) fn written_keys(&self) -> Vec<Bytes> {
        match self {
            Call::Set { key, .. } => vec![key.clone()],
            _ => Vec::new(),
        }
    }

    /// Returns a command with the effect of a call on keys, for the slow log. Jobs have [`Job::words`].
    pub(crate) fn words(&self) -> Option<Vec<Bytes>> {
        let (name, arguments) = match self {
            Call::Scan(page) => {
                let mut words = vec![
                    page.cursor.to_string().into(),
                    "COUNT".into(),
                    page.count.to_string().into(),
                ];
                words.extend(
                    page.pattern
                        .iter()
                        .flat_map(|it| ["MATCH".into(), it.clone()]),
                );
                ("SCAN", words)
            }
            Call::Keys(_, pattern) => ("KEYS", vec![pattern.clone()]),
            Call::Count(_) => ("DBSIZE", vec![]),
            Call::RandomKey(_) => ("RANDOMKEY", vec![]),
            Call::Flush(Keyspace::All) => ("FLUSHALL", vec![]),
            Call::Flush(_) => ("FLUSHDB", vec![]),
            _ => return Some(command_of(self)?.words),
        };
        Some([vec![name.into()], arguments].concat())
    }
}

impl Job {
    /// Returns the commands that a leader executes for the job.
    pub(crate) fn commands(&self) -> impl Iterator<Item = &Command> {
        let (single, items) = match self {
            Job::Command(command) | Job::Blocking(command) => (Some(command), &[][..]),
            Job::Transaction(transaction) => (None, &transaction.items[..]),
            Job::Watch { .. } | Job::Publish(_) => (None, &[][..]),
        };
        single
            .into_iter()
            .chain(items.iter().filter_map(Item::command))
    }

    /// Returns the raw keys that the job's commands declare, and the watched ones of a transaction.
    pub(crate) fn needed_keys(&self) -> Vec<Bytes> {
        let declared = self
            .commands()
            .flat_map(|it| commands::declared_keys(&it.words, it.database));
        let mut keys = Vec::from_iter(declared.map(|(key, _)| key));
        if let Job::Transaction(transaction) = self
            && let Some(watched) = &transaction.watched
        {
            keys.extend(watched.0.lock().keys.keys().cloned());
        }
        keys
    }

    /// Returns the raw keys that jobs may write, except in scripts.
    pub(crate) fn written_keys(jobs: &[Arc<Job>]) -> Vec<Bytes> {
        let keys = jobs
            .iter()
            .flat_map(|job| job.commands())
            .flat_map(|it| commands::declared_keys(&it.words, it.database));
        keys.filter_map(|(key, is_written)| is_written.then_some(key))
            .collect()
    }

    /// Returns the words of jobs that ran together, with a semicolon between two commands. A blocking
    /// command has none, because it is meant to take long.
    pub(crate) fn words(jobs: &[Arc<Job>]) -> Option<Vec<Bytes>> {
        let timed = jobs
            .iter()
            .filter(|job| !matches!(***job, Job::Blocking(_)));
        let commands = Vec::from_iter(timed.flat_map(|job| job.commands()).map(|it| &it.words[..]));
        (!commands.is_empty()).then(|| commands.join(&Bytes::from(";")))
    }
}
