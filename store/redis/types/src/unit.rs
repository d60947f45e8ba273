//! Units, their results and their limits.

use bytes::Bytes;
use tinykv_command::effects::Check;
use tinykv_command::stamp::Stamp;
use tinykv_keys::Database;

use crate::commands;
use crate::number;
use crate::reply::Protocol;
use crate::script::ScriptId;
use crate::time::Times;

/// Commands that are executed atomically.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Unit {
    /// The words of each command. Scripts appear as `EVALSHA` or `EVALSHA_RO`, and calls of functions
    /// are [resolved](crate::functions::Libraries::resolve).
    pub commands: Vec<Vec<Bytes>>,
    /// Whether the commands come from `EXEC`, where blocking commands do not block.
    pub is_transaction: bool,
    /// The database of the first command.
    pub database: Database,
    /// The encoding of the replies.
    pub protocol: Protocol,
    /// The raw keys that must be unchanged for the commands to run.
    pub watched: Vec<Check>,
    /// The stamp of each watched key, by which any write is noticed. A key without one is only compared.
    pub stamps: Vec<Option<Stamp>>,
    /// The raw keys whose state is returned in [`UnitResult::observed`], for `WATCH`.
    pub observed: Vec<Bytes>,
    /// The results of the searches that earlier attempts [asked for](Stop::NeedsListing), as keys of the
    /// search's database.
    pub listings: Vec<(Search, Vec<Bytes>)>,
    /// The clocks of the connection's store, for converting Unix times.
    pub times: Times,
}

/// A search for keys, which a unit cannot do itself because it reads only single records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Search {
    /// The database to search.
    pub database: Database,
    /// The pattern, as for `KEYS`.
    pub pattern: Bytes,
}

/// The result of a unit that has run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnitResult {
    /// The encoded reply to each command; empty unless the ending is `Done` or `Blocked`.
    pub replies: Vec<Bytes>,
    /// The way in which the unit ended.
    pub ending: Ending,
    /// The messages to publish, now that the unit is committed.
    pub messages: Vec<Message>,
    /// The state of the keys in [`Unit::observed`].
    pub observed: Vec<Check>,
    /// The stamp of each of those keys. Empty if the leader runs release 0.1.5.
    pub stamps: Vec<Stamp>,
    /// The allocation of a large first reply, with room for a response around it. It is not sent.
    pub buffer: Bytes,
}

/// The way in which a unit ended.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Ending {
    /// All commands ran.
    #[default]
    Done,
    /// A watched key has changed. Nothing was executed.
    WatchFailed,
    /// A blocking command found nothing. Its reply is the one to send at the timeout.
    Blocked(Blocked),
    /// The unit exceeded a limit and changed nothing. Holds the error, with its code.
    Failed(String),
}

/// The wait of a blocking command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blocked {
    /// The raw keys for whose change the command waits, as they were seen.
    pub keys: Vec<Check>,
    /// Whether the command removes what it finds, so that a change needs to wake only one waiter.
    pub is_exclusive: bool,
    /// The timeout in milliseconds, or 0 for none.
    pub timeout_ms: u64,
    /// The command for the next attempt. In it, `XREAD`'s `$` is replaced by an id.
    pub retry: Vec<Bytes>,
}

/// A message of `PUBLISH` or `SPUBLISH`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The channel.
    pub channel: Bytes,
    /// The contents.
    pub payload: Bytes,
    /// Whether the channel is a shard channel.
    pub is_sharded: bool,
}

/// A channel of `PUBLISH` or `SPUBLISH`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Channel {
    /// The name.
    pub name: Bytes,
    /// Whether it is a shard channel.
    pub is_sharded: bool,
}

/// The results of `PUBLISH` in scripts. Messages are sent after the commit, so the recipients are counted
/// beforehand.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recipients {
    /// The number of subscriptions that match each channel, in ascending order of the channels.
    pub counts: Vec<(Channel, u64)>,
    /// Whether a unit may [ask for](Stop::NeedsRecipients) other channels. If not, their count is 0.
    pub may_ask: bool,
}

/// The reason a unit did not run to its end. It has changed nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stop {
    /// The source could not read a record.
    Unavailable,
    /// The interpreter does not know this script.
    NeedsScript(ScriptId),
    /// The unit needs the result of this search in [`Unit::listings`].
    NeedsListing(Search),
    /// A script needs the [`Recipients`] of these channels.
    NeedsRecipients(Vec<Channel>),
    /// The unit empties this raw key, for which a blocked client waits.
    Awaited(Bytes),
    /// The unit needs the present time, which the workspace does not know.
    NeedsTime,
    /// The unit adds data, and the disk is full.
    NeedsSpace,
    /// The unit exceeded a part of its [`Budget`].
    Exceeded(Limit),
    /// A record of this raw key is missing or cannot be decoded.
    Damaged(Bytes),
}

/// A part of a [`Budget`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// See [`Budget::work`].
    Work,
    /// See [`Budget::memory_bytes`].
    Memory,
    /// See [`Budget::written_bytes`].
    Written,
}

/// The resources that one unit may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    /// Counted work. One unit is worth about a nanosecond of an optimised build.
    pub work: u64,
    /// The limit in bytes for each of: a script's heap, the replies with the messages, and the records
    /// and intermediate results held in memory.
    pub memory_bytes: usize,
    /// The limit for the growth of [`crate::workspace::Workspace::written_bytes`].
    pub written_bytes: usize,
}

/// The raw keys that a restricted caller may access. A channel counts as a key of database 0.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Grants {
    /// The caller's name, for errors.
    pub user: String,
    /// The prefixes that may be read. They include the writable ones.
    pub readable: Vec<Bytes>,
    /// The prefixes that may be written.
    pub writable: Vec<Bytes>,
}

impl Budget {
    /// A budget that is never exceeded.
    pub const UNLIMITED: Budget = Budget {
        work: u64::MAX,
        memory_bytes: usize::MAX,
        written_bytes: usize::MAX,
    };
}

impl Recipients {
    pub(crate) fn count(&self, channel: &Channel) -> Option<u64> {
        let at = self.counts.binary_search_by(|(it, _)| it.cmp(channel));
        at.ok()
            .map(|at| self.counts[at].1)
            .or((!self.may_ask).then_some(0))
    }
}

impl Unit {
    /// Returns the valid raw keys that the unit names: those of its commands in order, then the watched
    /// and observed ones. A script may access others.
    pub fn declared_keys(&self) -> impl Iterator<Item = Bytes> {
        let mut database = self.database;
        let named = self.commands.iter().flat_map(move |words| {
            if let [name, index] = &words[..]
                && name.eq_ignore_ascii_case(b"select")
            {
                database = number::parse(index)
                    .and_then(Database::new)
                    .unwrap_or(database);
            }
            commands::raw_keys(words, database)
                .into_iter()
                .map(|(key, _)| key)
        });
        let watched = self
            .watched
            .iter()
            .map(|check| &check.key)
            .chain(&self.observed);
        named.chain(
            watched
                .filter(|key| tinykv_keys::check_key(key).is_ok())
                .cloned(),
        )
    }

    /// Returns the watched raw keys that have a stamp, with that stamp.
    pub fn stamped_keys(&self) -> impl Iterator<Item = (&Bytes, Stamp)> {
        let watched = self.watched.iter().zip(&self.stamps);
        watched.filter_map(|(check, stamp)| Some((&check.key, (*stamp)?)))
    }

    /// Returns whether a transaction has to lock the unit's keys, instead of validating its reads.
    pub fn needs_locks(&self) -> bool {
        !self.watched.is_empty() || self.may_write()
    }

    /// Returns `exec` or the name of the command, followed by a script's digest. It has no other argument.
    pub fn name(&self) -> String {
        match (self.specs().next(), &self.commands[..]) {
            (Some(spec), [words]) if !self.is_transaction => {
                match words.get(1).and_then(|it| ScriptId::parse(it)) {
                    Some(id) if spec.group == "scripting" => format!("{} {id}", spec.name),
                    _ => spec.name.to_owned(),
                }
            }
            (_, []) => "watch".to_owned(),
            _ => "exec".to_owned(),
        }
    }

    /// Returns whether any command could write or publish.
    pub fn may_write(&self) -> bool {
        self.specs().any(commands::Spec::may_write)
    }

    /// Returns whether any command runs a script.
    pub fn has_script(&self) -> bool {
        self.specs().any(|spec| spec.group == "scripting")
    }

    fn specs(&self) -> impl Iterator<Item = &'static commands::Spec> {
        self.commands
            .iter()
            .filter_map(|words| Some(&commands::lookup(words.first()?)?.spec))
    }
}
