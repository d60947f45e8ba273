//! Finds out whether a server was written while it was copied, from the counters of `INFO`.
//!
//! `SCAN` is no snapshot: an element that moves to a key that was already read is in no copy. The server's
//! count of changes shows every write, and no expiry. A save lowers that count, so after one the calls of write
//! commands are compared instead, which also include those that changed nothing.

use std::collections::BTreeMap;

use tinykv_console::failure::Failure;

use crate::redis::connection::{Connection, Info, Reply};

const WRITTEN: &str = "the server was written during the copy, so keys or elements may be missing or repeated. \
    Stop all its writers, remove the copy, and import again; for a cache, --allow-writes accepts such a copy";

const UNKNOWN: &str = "the server does not show whether it was written during the copy. Allow INFO and COMMAND, \
    or make sure that its writers are stopped, and give --allow-writes";

/// A server's counters at one time.
#[derive(Debug, Default)]
pub(super) struct WriteCounters {
    /// The changes since the last save; `None` if the server does not report them.
    changes: Option<u64>,
    /// The time of the last save in seconds, and from Redis 7.0 on the number of saves.
    saves: [Option<u64>; 2],
    /// The calls so far of each command; empty if the server does not report them.
    calls: BTreeMap<String, u64>,
}

/// The result of comparing two readings of the counters.
#[derive(Debug, PartialEq, Eq)]
enum Activity<'a> {
    Unwritten,
    Written,
    /// The server was written if one of these commands writes.
    Called(Vec<&'a str>),
    Unknown,
}

impl WriteCounters {
    pub(super) fn read(connection: &mut Connection) -> Result<WriteCounters, Failure> {
        let persistence = connection.info("persistence")?;
        let commands = connection.info("commandstats")?;
        Ok(WriteCounters::parse(&persistence, &commands))
    }

    /// Returns a problem unless the server has had no write since these counters were read.
    pub(super) fn check_unchanged(
        &self,
        connection: &mut Connection,
    ) -> Result<Option<&'static str>, Failure> {
        let now = WriteCounters::read(connection)?;
        let names = match self.activity_until(&now) {
            Activity::Unwritten => return Ok(None),
            Activity::Written => return Ok(Some(WRITTEN)),
            Activity::Unknown => return Ok(Some(UNKNOWN)),
            Activity::Called(names) => names,
        };
        let mut problem = None;
        for name in names {
            match is_write_command(connection, name)? {
                Some(true) => return Ok(Some(WRITTEN)),
                Some(false) => {}
                None => problem = Some(UNKNOWN),
            }
        }
        Ok(problem)
    }

    fn parse(persistence: &Info, commands: &Info) -> WriteCounters {
        let number = |name| persistence.field(name)?.parse().ok();
        let calls = commands.fields().filter_map(|(name, statistics)| {
            let calls = statistics.strip_prefix("calls=")?.split(',').next()?;
            Some((
                name.strip_prefix("cmdstat_")?.to_owned(),
                calls.parse().ok()?,
            ))
        });
        WriteCounters {
            changes: number("rdb_changes_since_last_save"),
            saves: ["rdb_last_save_time", "rdb_saves"].map(number),
            calls: calls.collect(),
        }
    }

    fn activity_until<'a>(&self, later: &'a WriteCounters) -> Activity<'a> {
        // Without the count of changes this is another kind of server, whose calls may be those of one node.
        let Some((before, after)) = self.changes.zip(later.changes) else {
            return Activity::Unknown;
        };
        if after > before {
            return Activity::Written;
        }
        if after == before && self.saves == later.saves {
            return Activity::Unwritten;
        }
        // `CONFIG RESETSTAT` lowers the calls.
        let is_kept = |(name, calls)| later.calls.get(name).is_some_and(|it| it >= calls);
        if later.calls.is_empty() || !self.calls.iter().all(is_kept) {
            return Activity::Unknown;
        }
        let called = later
            .calls
            .iter()
            .filter(|(name, calls)| self.calls.get(*name) != Some(calls));
        Activity::Called(called.map(|(name, _)| name.as_str()).collect())
    }
}

/// Returns whether the server flags a command as a write, or `None` if it does not describe the command.
fn is_write_command(connection: &mut Connection, name: &str) -> Result<Option<bool>, Failure> {
    let reply = connection.call(&[b"COMMAND", b"INFO", name.as_bytes()])?;
    let is_write = |flag: &Reply| matches!(flag, Reply::String(it) if it == "write");
    Ok(match reply.tuple().and_then(|[it]| it.array()).as_deref() {
        Ok([_, _, Reply::Array(flags), ..]) => Some(flags.iter().any(is_write)),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counters(changes: u64, saved_at: u64, calls: &[(&str, u64)]) -> WriteCounters {
        WriteCounters {
            changes: Some(changes),
            saves: [Some(saved_at), None],
            calls: calls
                .iter()
                .map(|(name, calls)| ((*name).to_owned(), *calls))
                .collect(),
        }
    }

    #[test]
    fn the_count_of_changes_decides_unless_a_save_has_lowered_it() {
        let before = counters(7, 100, &[("set", 7)]);
        let scanned = [("scan", 1), ("set", 7)];
        for (later, activity) in [
            (counters(7, 100, &scanned), Activity::Unwritten),
            (counters(8, 100, &[]), Activity::Written),
            (counters(8, 101, &[]), Activity::Written),
            (counters(0, 101, &scanned), Activity::Called(vec!["scan"])),
            (counters(0, 100, &scanned), Activity::Called(vec!["scan"])),
            (
                counters(7, 101, &[("set", 14)]),
                Activity::Called(vec!["set"]),
            ),
            (counters(0, 101, &[("scan", 1)]), Activity::Unknown),
            (counters(0, 101, &[]), Activity::Unknown),
            (WriteCounters::default(), Activity::Unknown),
        ] {
            assert_eq!(before.activity_until(&later), activity, "{later:?}");
        }
    }
}
