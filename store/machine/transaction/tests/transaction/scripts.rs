//! Golden scripts: one region, and every command by hand.
//!
//! `UPDATE_GOLDENFILES=1` records; what is recorded must then be read and found right.
//!
//! Timestamps are milliseconds with an optional counter: `5` or `5.1`. Answers come after `->`, writes as
//! lines below, each with the letter of its engine key.
//!
//! | command | what it does |
//! | --- | --- |
//! | `prewrite start [mode=async\|one] [chosen=ts] [min=ts] [max=ts] [for_update=ts] [ttl=ms] [check=locked\|nothing] key=value… ` | the first key is the primary; values `delete`, `lock`, `insert/value`, `absent` (nothing may be there) and `long/bytes` are actions, any other is put |
//! | `commit start ts key…`, `rollback start key…`, `resolve start ts\|none key…` | ends a transaction |
//! | `lock start for_update key… [primary=key] [ttl=ms] [existing=yes]`, `unlock start for_update key…` | pessimistic locks |
//! | `heartbeat start key ttl` | |
//! | `status start key [caller=ts] [now=ts] [missing=rollback] [about=pessimistic] [sync=yes] [verify=no]` | |
//! | `secondaries start key…` | |
//! | `safe_point ts` | raises the safe point |
//! | `get ts key… [resolved=start]` | reads |

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Write as _;
use std::path::Path;

use bytes::Bytes;
use goldenscript::{ArgumentConsumer, Context, Runner};
use tinykv_keys::engine::{self, Kind};
use tinykv_transaction::command::{
    Action, Check, CheckStatus, Command, LockKeys, Mutation, Prewrite,
};
use tinykv_transaction::record::{Gone, Lock, Newest, Past};
use tinykv_transaction::{ReadResult, Reader, Slot, Timestamp, Write, decide, past_range};

#[test]
fn scripts_match_their_golden_output() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts");
    let entries = root.read_dir().expect("the folder is there");
    let mut paths: Vec<_> = entries.map(|it| it.expect("readable").path()).collect();
    paths.sort();
    for path in paths {
        let result = goldenscript::run(&mut Region::default(), &path);
        result.unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    }
}

type Failure = Box<dyn Error>;

#[derive(Default)]
struct Region {
    data: BTreeMap<Bytes, Bytes>,
    safe_point: Timestamp,
}

impl Runner for Region {
    type Command = goldenscript::Command;

    fn run(&mut self, script: &goldenscript::Command, _: &Context) -> Result<String, Failure> {
        let mut args = script.consume_args();
        let args = &mut args;
        if script.name == "safe_point" {
            self.safe_point = next(args)?;
            args.reject_next()?;
            return Ok(String::new());
        }
        let start = next(args)?;
        let command = match script.name.as_str() {
            "get" => {
                let reader = Reader {
                    version: start,
                    resolved: key(args, "resolved")?.into_iter().collect(),
                    committed: key(args, "committed")?.into_iter().collect(),
                    is_single: true,
                };
                return Ok(self.get(&reader, rest(args)));
            }
            "prewrite" => Command::Prewrite(prewrite(start, args)?),
            "commit" => Command::Commit {
                start,
                commit: next(args)?,
                keys: rest(args),
            },
            "rollback" => Command::RollBack {
                start,
                keys: rest(args),
            },
            "resolve" => Command::Resolve {
                start,
                commit: Some(next(args)?).filter(|commit| *commit != Timestamp::ZERO),
                keys: rest(args),
            },
            "lock" => Command::LockKeys(reserve(start, args)?),
            "unlock" => Command::UnlockKeys {
                start,
                for_update: next(args)?,
                keys: rest(args),
            },
            "heartbeat" => Command::Heartbeat {
                start,
                primary: next_key(args)?,
                ttl_ms: args.next_pos().ok_or("a life")?.parse()?,
            },
            "status" => Command::CheckStatus(CheckStatus {
                start,
                primary: next_key(args)?,
                caller: key(args, "caller")?.unwrap_or_default(),
                now: key(args, "now")?.unwrap_or_default(),
                rolls_back_missing: args.take_key("missing").is_some(),
                is_forced_sync: args.take_key("sync").is_some(),
                is_about_pessimistic: args.take_key("about").is_some(),
                verifies_primary: args.take_key("verify").is_none(),
            }),
            "secondaries" => Command::CheckSecondaries {
                start,
                keys: rest(args),
            },
            name => return Err(format!("no command {name}").into()),
        };
        args.reject_next()?;
        self.decide(&command)
    }
}

impl Region {
    fn decide(&mut self, command: &Command) -> Result<String, Failure> {
        let read = |keys: [&[u8]; 3]| keys.map(|key| self.data.get(key).cloned());
        let slots = Slot::load(command, self.safe_point, read)?;
        let mut output = String::new();
        match decide(command, &slots) {
            Err(refusals) => {
                for refusal in refusals {
                    writeln!(output, "refused: {refusal}")?;
                }
            }
            Ok(decision) => {
                writeln!(output, "-> {:?}", decision.answer)?;
                for write in decision.writes {
                    writeln!(output, "{}", shown(&write)?)?;
                    match write {
                        Write::Put { key, value } => self.data.insert(key, value),
                        Write::Delete { key } => self.data.remove(&key),
                    };
                }
            }
        }
        Ok(output)
    }

    fn get(&self, reader: &Reader, keys: Vec<Bytes>) -> String {
        let mut output = String::new();
        for key in keys {
            let lock = self.data.get(engine::lock(&key).as_slice());
            let lock = lock.map(|lock| Lock::decode(lock).expect("our own record"));
            let newest = self.data.get(engine::newest(&key).as_slice());
            let newest = newest.map(|newest| Newest::decode(newest).expect("our own record"));
            let mut seen = reader.read(&key, lock.as_ref(), &newest.unwrap_or_default());
            if seen == ReadResult::Replaced {
                let past = self.data.range(past_range(&key, reader.version));
                let mut found = past.filter_map(|(at, record)| {
                    let (_, start) = engine::user_key_and_start(at).expect("our own key");
                    let past = Past::decode(record).expect("our own record");
                    reader.read_past(Timestamp(start), &past)
                });
                seen = found.next().unwrap_or(ReadResult::Nothing);
            }
            output += &format!("{}: {seen:?}\n", key.escape_ascii());
        }
        output
    }
}

fn prewrite(start: Timestamp, args: &mut ArgumentConsumer<'_>) -> Result<Prewrite, Failure> {
    let mode = args.take_key("mode");
    let check = match args.take_key("check") {
        None => Check::Conflicts,
        Some("locked") => Check::Locked,
        Some(_) => Check::Nothing,
    };
    let mut prewrite = Prewrite {
        start,
        chosen: key(args, "chosen")?.unwrap_or_default(),
        min_commit: key(args, "min")?.unwrap_or_default(),
        max_commit: key(args, "max")?.unwrap_or_default(),
        for_update: key(args, "for_update")?.unwrap_or_default(),
        ttl_ms: ttl_ms(args)?,
        is_one_phase: mode == Some("one"),
        is_async: mode == Some("async"),
        ..Prewrite::default()
    };
    let named = args.take_key("primary").map(bytes);
    while let Some((key, value)) = args.next_key() {
        let action = match value.split_once('/') {
            Some(("insert", value)) => Action::Insert(bytes(value)),
            Some(("long", len)) => Action::Put(Bytes::from(vec![b'.'; len.parse()?])),
            _ if value == "delete" => Action::Delete,
            _ if value == "lock" => Action::Lock,
            _ if value == "absent" => Action::CheckNotExists,
            _ => Action::Put(bytes(value)),
        };
        prewrite.mutations.push(Mutation {
            key: bytes(key),
            action,
            check,
            assertion: None,
        });
    }
    let keys: Vec<Bytes> = prewrite.mutations.iter().map(|it| it.key.clone()).collect();
    prewrite.size = keys.len() as u64;
    prewrite.primary = named.unwrap_or_else(|| keys[0].clone());
    prewrite.secondaries = keys
        .into_iter()
        .filter(|key| *key != prewrite.primary)
        .collect();
    Ok(prewrite)
}

fn reserve(start: Timestamp, args: &mut ArgumentConsumer<'_>) -> Result<LockKeys, Failure> {
    let for_update = next(args)?;
    let primary = args.take_key("primary").map(bytes);
    let ttl_ms = ttl_ms(args)?;
    let only_if_exists = args.take_key("existing").is_some();
    let keys = rest(args);
    Ok(LockKeys {
        start,
        primary: primary.unwrap_or_else(|| keys[0].clone()),
        ttl_ms,
        for_update,
        min_commit: for_update.next(),
        only_if_exists,
        keys: keys.into_iter().map(|key| (key, None)).collect(),
    })
}

fn rest(args: &mut ArgumentConsumer<'_>) -> Vec<Bytes> {
    std::iter::from_fn(|| args.next_pos()).map(bytes).collect()
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn ttl_ms(args: &mut ArgumentConsumer<'_>) -> Result<u64, Failure> {
    Ok(args.take_key("ttl").map_or(Ok(3000), str::parse)?)
}

fn next_key(args: &mut ArgumentConsumer<'_>) -> Result<Bytes, Failure> {
    Ok(bytes(args.next_pos().ok_or("a key is missing")?))
}

fn next(args: &mut ArgumentConsumer<'_>) -> Result<Timestamp, Failure> {
    timestamp(args.next_pos().ok_or("a timestamp is missing")?)
}

fn key(args: &mut ArgumentConsumer<'_>, name: &str) -> Result<Option<Timestamp>, Failure> {
    args.take_key(name).map(timestamp).transpose()
}

fn timestamp(text: &str) -> Result<Timestamp, Failure> {
    let (ms, counter) = text.split_once('.').unwrap_or((text, "0"));
    match ms {
        "MAX" => Ok(Timestamp::MAX),
        "none" => Ok(Timestamp::ZERO),
        ms => Ok(Timestamp(
            (ms.parse::<u64>()? << 18) + counter.parse::<u64>()?,
        )),
    }
}

/// Formats a lock, omitting the fields that are zero.
fn lock(lock: &Lock) -> String {
    let mut shown = format!("{:?} start={:?}", lock.intent, lock.start);
    for (name, timestamp) in [("for_update", lock.for_update), ("min", lock.min_commit)] {
        if timestamp != Timestamp::ZERO {
            shown += &format!(" {name}={timestamp:?}");
        }
    }
    shown += &format!(
        " ttl={} primary={}",
        lock.ttl_ms,
        lock.primary.escape_ascii()
    );
    if lock.is_async {
        shown += &format!(" async, with {:?}", lock.secondaries);
    }
    shown
}

/// A write as its record says it.
fn shown(write: &Write) -> Result<String, Failure> {
    let (key, value) = match write {
        Write::Put { key, value } => (key, Some(value)),
        Write::Delete { key } => (key, None),
    };
    let name = match engine::user_key(key) {
        Some(user_key) => user_key.escape_ascii().to_string(),
        None => {
            let (user_key, start) = engine::user_key_and_start(key).ok_or("a key of ours")?;
            format!("{} of {:?}", user_key.escape_ascii(), Timestamp(start))
        }
    };
    let letter = char::from(key[0]);
    let record = match (value, Kind::of(key)) {
        (None, _) => "removed".to_owned(),
        (Some(value), Some(Kind::Lock)) => lock(&Lock::decode(value)?),
        (Some(value), Some(Kind::Newest)) => format!("{:?}", Newest::decode(value)?),
        (Some(value), Some(Kind::Past)) => format!("{:?}", Past::decode(value)?),
        (Some(value), Some(Kind::Gone)) => format!("{:?}", Gone::decode(value)?),
        (Some(value), _) => format!("{} bytes", value.len()),
    };
    Ok(format!("{letter} {name}: {record}"))
}
