//! Commits batches of steps, each in one unit with the position in the stream that it reaches.
//!
//! The position is a string in the cluster, which begins with a random token of its importer. Every unit watches
//! that string. An importer that continues a move writes its own token first, so no unit of an earlier one can
//! commit afterwards, however late it arrives.

use std::hash::{BuildHasher, RandomState};
use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tinykv_client::Scan;
use tinykv_command::effects::Check;
use tinykv_console::failure::Failure;
use tinykv_keys::{Database, VALUE_BYTES_MAX};
use tinykv_records::UtcTime;
use tinykv_records::text::escaped;
use tinykv_redis::units::SendError;
use tinykv_types::commands::replay::{Replay, STALE_KEYS, STATE_PREFIX, SourceKey, state_database};
use tinykv_types::unit::{Ending, Unit, UnitResult};

use super::{START_OVER, plan};
use crate::collections::{Client, send_failure};
use crate::redis::connection::{Reply, unexpected_reply};

const POSITION: &str = "{tinykv-import}:position";

/// A batch is full at either limit.
const BATCH_STEPS: usize = 2_048;
const BATCH_BYTES: usize = 1 << 20;

/// The number of stale keys that a commit returns.
const SAMPLE_KEYS: &str = "1024";

/// A point between two commands of the stream.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Position {
    /// The source's replication id.
    pub(super) history: String,
    /// The number of bytes of that history before the point.
    pub(super) offset: u64,
    /// The database that the stream has selected.
    pub(super) database: i64,
    /// See [`Replay::has_field_expiry`].
    pub(super) has_field_expiry: bool,
    /// Whether data beside the keys and their values was left out, with a warning.
    #[serde(default)]
    pub(super) has_skipped: bool,
}

/// An atomic change.
pub(super) enum Step {
    /// Runs a replicated command.
    Apply(Database, Vec<Bytes>),
    MarkStale(Vec<SourceKey>),
    /// Removes a key from the stale ones, with the command that writes its copy unless that is done.
    Install(SourceKey, Option<Vec<Bytes>>),
}

/// The state of a move in the cluster.
pub(super) struct Checkpoint {
    pub(super) client: Client,
    token: String,
    /// The position's key as this importer has last seen it; empty before that.
    seen: Vec<Check>,
    /// The steps of the next commit, each with the position after it, and their size.
    steps: Vec<(Step, Position)>,
    bytes: usize,
    /// The number of stale keys after the last commit, and some of them.
    pub(super) stale_count: u64,
    pub(super) stale_sample: Vec<SourceKey>,
}

/// The commands of a unit, which begins in the database of the state.
struct Commands<'a> {
    list: Vec<Vec<Bytes>>,
    selected: Database,
    /// The indexes of the commands that write copies, with their keys.
    installs: Vec<(usize, &'a SourceKey)>,
}

impl Checkpoint {
    pub(super) fn new(client: Client) -> Checkpoint {
        Checkpoint {
            client,
            token: format!("{:016x} ", RandomState::new().hash_one(())),
            seen: Vec::new(),
            steps: Vec::new(),
            bytes: 0,
            stale_count: 0,
            stale_sample: Vec::new(),
        }
    }

    /// Returns the position of an unfinished move, and locks its earlier importer out.
    pub(super) async fn take_over(&mut self) -> Result<Option<Position>, Failure> {
        if self.run(vec![words(&["GET", POSITION])]).await? == [Reply::Null] {
            return Ok(None);
        }
        self.seen.clear();
        let commands = vec![
            words(&["SETRANGE", POSITION, "0", &self.token]),
            words(&["GET", POSITION]),
        ];
        let [_, stored] = Reply::Array(self.run(commands).await?).tuple()?;
        serde_json::from_str(stored.text()?.trim_start_matches(&self.token))
            .map_err(|_| Failure::Refused(format!("`{POSITION}` holds no position\n{START_OVER}")))
    }

    /// Removes the state, so that no importer continues the move.
    pub(super) async fn remove(&mut self) -> Result<(), Failure> {
        self.run(vec![words(&["DEL", POSITION, STALE_KEYS])])
            .await
            .map(drop)
    }

    pub(super) async fn has_keys(&self) -> Result<bool, Failure> {
        for Range {
            start: lower,
            end: upper,
        } in ranges(None)
        {
            let first = Scan {
                lower,
                upper,
                keys_only: true,
                limit: Some(1),
                ..Scan::default()
            };
            if self.client.raw.scan(first).next().await?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Removes the keys of one database or of all, except the state.
    pub(super) async fn flush(&self, database: Option<Database>) -> Result<(), Failure> {
        for range in ranges(database) {
            self.client.raw.delete_range(range.start, range.end).await?;
        }
        Ok(())
    }

    pub(super) fn push(&mut self, step: Step, after: &Position) {
        self.bytes += match &step {
            Step::Apply(_, words) | Step::Install(_, Some(words)) => {
                words.iter().map(|it| size_of::<Bytes>() + it.len()).sum()
            }
            Step::MarkStale(keys) => keys
                .iter()
                .map(|it| size_of::<Bytes>() + it.name.len())
                .sum(),
            Step::Install(key, None) => key.name.len(),
        };
        self.steps.push((step, after.clone()));
    }

    pub(super) fn is_full(&self) -> bool {
        self.steps.len() >= BATCH_STEPS || self.bytes >= BATCH_BYTES
    }

    /// Commits the pushed steps and a position. A batch that exceeds a limit of the stores is halved, and a single
    /// command that does so is replaced by copies of its keys.
    pub(super) async fn commit(&mut self, end: &Position) -> Result<(), Failure> {
        let mut steps = std::mem::take(&mut self.steps);
        let mut count = steps.len();
        self.bytes = 0;
        loop {
            let position = if count == steps.len() {
                end
            } else {
                &steps[count - 1].1
            };
            let Commands { list, installs, .. } = self.commands(&steps[..count], position);
            match (self.send(list).await, &steps[..count]) {
                (Ok(result), _) => {
                    self.on_committed(result, &installs)?;
                    steps.drain(..count);
                    count = steps.len().min(2 * count);
                    if steps.is_empty() {
                        return Ok(());
                    }
                }
                (Err(SendError::Refused(_)), [_, _, ..]) => count /= 2,
                (Err(SendError::Refused(_)), [(Step::Apply(database, words), _)]) => {
                    steps[0].0 = Step::MarkStale(plan::keys(*database, words))
                }
                (Err(error), _) => return Err(send_failure(error)),
            }
        }
    }

    fn commands<'a>(&self, steps: &'a [(Step, Position)], position: &Position) -> Commands<'a> {
        let replay = Replay {
            wall_ms: UtcTime::now().ms,
            has_field_expiry: position.has_field_expiry,
        };
        let mut commands = Commands {
            list: Vec::new(),
            selected: state_database(),
            installs: Vec::new(),
        };
        for (step, _) in steps {
            match step {
                Step::Apply(database, words) => commands.push(*database, replay.command(words)),
                Step::MarkStale(keys) => keys
                    .iter()
                    .for_each(|key| commands.on_stale_keys("SADD", key)),
                Step::Install(key, words) => {
                    commands.on_stale_keys("SREM", key);
                    if let Some(words) = words {
                        // A chunk whose expiry has passed replaces nothing.
                        commands.push(
                            key.database,
                            replay.command(&["DEL".into(), key.name.clone()]),
                        );
                        commands.installs.push((commands.list.len(), key));
                        commands.push(key.database, replay.command(words));
                    }
                }
            }
        }
        let position = serde_json::to_string(position).expect("it has only plain fields");
        commands.push(
            state_database(),
            words(&["SET", POSITION, &format!("{}{position}", self.token)]),
        );
        commands.list.extend([
            words(&["SCARD", STALE_KEYS]),
            words(&["SRANDMEMBER", STALE_KEYS, SAMPLE_KEYS]),
        ]);
        commands
    }

    fn on_committed(
        &mut self,
        result: UnitResult,
        installs: &[(usize, &SourceKey)],
    ) -> Result<(), Failure> {
        let mut replies = self.accept(result)?;
        for (index, key) in installs {
            if let Some(Reply::String(error)) = replies.get(*index) {
                return Err(Failure::Refused(format!(
                    "`{}` of database {}: {}",
                    escaped(&key.name),
                    key.database,
                    String::from_utf8_lossy(error)
                )));
            }
        }
        let mut last = || replies.pop().ok_or_else(unexpected_reply);
        let sample: Option<_> = last()?
            .strings()?
            .iter()
            .map(SourceKey::from_member)
            .collect();
        self.stale_sample = sample.ok_or_else(unexpected_reply)?;
        self.stale_count = last()?.number()?;
        Ok(())
    }

    async fn run(&mut self, commands: Vec<Vec<Bytes>>) -> Result<Vec<Reply>, Failure> {
        let result = self.send(commands).await.map_err(send_failure)?;
        self.accept(result)
    }

    /// Runs a unit that watches the position. After `Refused`, nothing has changed.
    async fn send(&self, commands: Vec<Vec<Bytes>>) -> Result<UnitResult, SendError> {
        let unit = Unit {
            commands,
            is_transaction: true,
            database: state_database(),
            watched: self.seen.clone(),
            observed: vec![raw_key(state_database(), POSITION)],
            ..Unit::default()
        };
        let result = self.client.run(vec![unit]).await?.remove(0);
        match result.ending {
            Ending::Failed(reason) => Err(SendError::Refused(reason)),
            _ => Ok(result),
        }
    }

    /// Returns the replies of a unit, unless one is an error.
    fn accept(&mut self, result: UnitResult) -> Result<Vec<Reply>, Failure> {
        if result.ending == Ending::WatchFailed {
            return Err(Failure::Refused(
                "another import has taken the move over, or its position was removed".to_owned(),
            ));
        }
        self.seen = result.observed;
        let decode = |encoded: &Bytes| match Reply::read(&mut &encoded[..], VALUE_BYTES_MAX)? {
            Reply::Error(error) => Err(Failure::Refused(error)),
            reply => Ok(reply),
        };
        result.replies.iter().map(decode).collect()
    }
}

impl Commands<'_> {
    fn push(&mut self, database: Database, command: Vec<Bytes>) {
        if std::mem::replace(&mut self.selected, database) != database {
            self.list.push(words(&["SELECT", &database.to_string()]));
        }
        self.list.push(command);
    }

    fn on_stale_keys(&mut self, name: &'static str, key: &SourceKey) {
        self.push(
            state_database(),
            vec![name.into(), STALE_KEYS.into(), key.member()],
        );
    }
}

/// Returns the raw keys of one database or of all, without the state and the functions.
fn ranges(only: Option<Database>) -> Vec<Range<Bytes>> {
    let databases = (0..)
        .map_while(Database::new)
        .filter(|it| only.is_none_or(|only| only == *it));
    let parts = databases.flat_map(|database| {
        let whole = Scan::prefix(raw_key(database, ""));
        let gap = match database.number() {
            0 => Scan::prefix(Database::RESERVED),
            _ if database == state_database() => Scan::prefix(raw_key(database, STATE_PREFIX)),
            _ => return vec![whole.lower..whole.upper],
        };
        vec![whole.lower..gap.lower, gap.upper..whole.upper]
    });
    parts.collect()
}

fn raw_key(database: Database, name: &str) -> Bytes {
    database
        .raw_key(name.as_bytes())
        .expect("no text is reserved")
        .into()
}

fn words(texts: &[&str]) -> Vec<Bytes> {
    texts
        .iter()
        .map(|it| Bytes::copy_from_slice(it.as_bytes()))
        .collect()
}
