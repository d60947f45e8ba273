//! Reads keys from the source, in one transaction with its offset.
//!
//! A server at its `maxmemory` refuses transactions. The same commands then go as a pipeline, whose copies count only
//! if the offset is the same before and after them.

use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;
use tinykv_command::value::PlacementTime;
use tinykv_console::failure::Failure;
use tinykv_records::{Outcome, UtcTime};
use tinykv_types::commands::replay::SourceKey;
use tinykv_types::portable::{Chunk, Request};
use tinykv_types::rdb::Error;
use tinykv_types::rdb::file::{self, Ending, Event};
use tinykv_types::rdb::payload::{self, Value};
use tokio::time::Instant;

use super::{plan, requirements};
use crate::collections::build_unit;
use crate::import::read::RecordSink;
use crate::import::redis::snapshot::Assembler;
use crate::redis::address::Address;
use crate::redis::connection::{Connection, IO_TIMEOUT, Info, Reply, unexpected_reply};

/// The size on the source after which a transaction takes no further key.
const FETCH_BYTES: u64 = 8 << 20;

/// Maximum number of keys in a pipeline. Redis runs a short one without a write in between.
const PIPELINE_KEYS_MAX: usize = 32;

/// The pause between attempts while a script occupies the source.
const BUSY_PAUSE: Duration = Duration::from_millis(100);

/// The size that is assumed if the source reports none.
const ASSUMED_BYTES: u64 = 64 << 10;

/// Maximum length of one key's payload. A longer key ends the move.
const PAYLOAD_BYTES_MAX: usize = 480 << 20;

/// Maximum memory for a collection that is written by one command.
const COMMAND_BYTES_MAX: usize = 512 << 10;

/// An ordinary connection to the source.
pub(super) struct Copier {
    pub(super) connection: Connection,
    /// The id of the history to which offsets must belong.
    history: String,
    /// Whether the server has `PEXPIRETIME`, which came with Redis 7.0.
    has_expiry_times: bool,
}

/// The state of a key on the source.
pub(super) struct KeyCopy {
    pub(super) key: SourceKey,
    /// The reply to `DUMP`: null, a payload, or too long.
    dump: Reply,
    expires_at: Option<PlacementTime>,
}

impl Copier {
    pub(super) fn open(address: &Address, history: &str) -> Result<Copier, Failure> {
        let mut connection = Connection::open(address)?;
        connection.string_bytes_max = PAYLOAD_BYTES_MAX;
        Ok(Copier {
            has_expiry_times: connection.call(&[b"PEXPIRETIME", b""])?.bytes().is_ok(),
            connection,
            history: history.to_owned(),
        })
    }

    /// Returns the source's offset, and copies of the leading keys at that offset.
    pub(super) fn fetch(&mut self, keys: &[SourceKey]) -> Result<(u64, Vec<KeyCopy>), Failure> {
        let deadline = Instant::now() + IO_TIMEOUT;
        loop {
            match self.try_fetch(keys) {
                Err(Failure::Refused(error))
                    if error.contains("BUSY ") && Instant::now() < deadline =>
                {
                    std::thread::park_timeout(BUSY_PAUSE)
                }
                fetched => return fetched,
            }
        }
    }

    fn try_fetch(&mut self, keys: &[SourceKey]) -> Result<(u64, Vec<KeyCopy>), Failure> {
        let keys = &keys[..self.fitting_count(keys)?];
        self.connection.send(&[b"MULTI"]);
        let count = self.request(keys);
        self.connection.send(&[b"EXEC"]);
        let (queued, executed) = (self.receive(1 + count)?, self.connection.receive()?);
        let replies = Reply::Array(queued)
            .strings()
            .and_then(|_| executed.array());
        match replies {
            Err(Failure::Refused(error)) if error.starts_with("OOM") => {}
            replies => return self.parse(keys, replies?),
        }
        let keys = &keys[..keys.len().min(PIPELINE_KEYS_MAX)];
        self.request(&[]);
        let count = self.request(keys);
        let (first, replies) = (self.receive(1)?, self.receive(count)?);
        let ((before, _), (after, copies)) = (self.parse(&[], first)?, self.parse(keys, replies)?);
        Ok((after, if before == after { copies } else { Vec::new() }))
    }

    /// Queues the commands for copies and for the offset, and returns their number.
    fn request(&mut self, keys: &[SourceKey]) -> usize {
        let expiry: &[u8] = if self.has_expiry_times {
            b"PEXPIRETIME"
        } else {
            b"PTTL"
        };
        for key in keys {
            self.select(key);
            self.connection.send(&[b"DUMP", &key.name]);
            self.connection.send(&[expiry, &key.name]);
        }
        self.connection.send(&[b"INFO", b"replication"]);
        3 * keys.len() + 1
    }

    fn receive(&mut self, count: usize) -> Result<Vec<Reply>, Failure> {
        (0..count).map(|_| self.connection.receive()).collect()
    }

    fn parse(
        &self,
        keys: &[SourceKey],
        replies: Vec<Reply>,
    ) -> Result<(u64, Vec<KeyCopy>), Failure> {
        let mut replies = replies.into_iter();
        let mut next = || replies.next().ok_or_else(unexpected_reply);
        let base_ms = if self.has_expiry_times {
            0
        } else {
            UtcTime::now().ms
        };
        let mut copies = Vec::new();
        for key in keys {
            next()?.bytes()?;
            copies.push(KeyCopy {
                key: key.clone(),
                dump: match next()? {
                    dump @ (Reply::Null | Reply::TooLong) => dump,
                    dump => Reply::String(dump.bytes()?),
                },
                expires_at: u64::try_from(next()?.number::<i64>()?)
                    .ok()
                    .map(|ms| PlacementTime(base_ms + ms)),
            });
        }
        let info = Info(next()?.text()?);
        requirements::check_role(&info)?;
        if info.field("master_replid") != Some(&self.history) {
            return Err(Failure::Refused("its replication id has changed: it has failed over, or the address leads to several servers".to_owned()));
        }
        let offset = info
            .field("master_repl_offset")
            .and_then(|it| it.parse().ok());
        Ok((offset.ok_or_else(unexpected_reply)?, copies))
    }

    fn fitting_count(&mut self, keys: &[SourceKey]) -> Result<usize, Failure> {
        for key in keys {
            self.select(key);
            self.connection.send(&[b"MEMORY", b"USAGE", &key.name]);
        }
        let (mut count, mut bytes) = (0, 0u64);
        for _ in keys {
            let _selected = self.connection.receive()?;
            count += usize::from(bytes < FETCH_BYTES);
            bytes = bytes.saturating_add(match self.connection.receive()? {
                Reply::Null => 0,
                size => size.number().unwrap_or(ASSUMED_BYTES),
            });
        }
        Ok(count)
    }

    fn select(&mut self, key: &SourceKey) {
        self.connection
            .send(&[b"SELECT", key.database.to_string().as_bytes()]);
    }
}

impl KeyCopy {
    /// Returns the command that installs the copy, or `None` if it needs [`read_records`].
    pub(super) fn command(&self) -> Option<Vec<Bytes>> {
        let SourceKey { database, name } = &self.key;
        let payload = match &self.dump {
            _ if !plan::is_valid(*database, name) => return None,
            Reply::Null => return Some(vec!["DEL".into(), name.clone()]),
            Reply::String(payload) => payload,
            _ => return None,
        };
        let mut bytes = 0;
        let mut charge = |more| {
            bytes += more;
            bytes <= COMMAND_BYTES_MAX
        };
        match payload::decode(payload, &mut charge).ok()? {
            Value::String(value) => {
                let mut words = vec!["SET".into(), name.clone(), value];
                words.extend(
                    self.expires_at
                        .iter()
                        .flat_map(|it| ["PXAT".into(), it.0.max(1).to_string().into()]),
                );
                Some(words)
            }
            Value::Collection(elements) => {
                let chunk = Chunk {
                    kind: elements[0].kind(),
                    expires_at: self.expires_at,
                    offset: 0,
                    is_last: true,
                    elements,
                };
                let request = chunk
                    .is_small_collection()
                    .then(|| Request::Load(chunk.encode()))?;
                build_unit(&database.raw_key(name)?.into(), request)
                    .commands
                    .pop()
            }
        }
    }
}

/// Passes the records of copies to `each`, and lists the keys that TinyKV cannot hold.
pub(super) fn read_records(copies: Vec<KeyCopy>, each: RecordSink<'_>) -> Outcome {
    let mut assembler = Assembler::new(each);
    let mut present = copies.into_iter().filter(|it| it.dump != Reply::Null);
    let _assembler_knows_why = present.try_for_each(
        |KeyCopy {
             key,
             dump,
             expires_at,
         }| {
            assembler.on_event(Event::Key(file::Key {
                database: key.database.number().into(),
                name: key.name,
                expires_at,
            }))?;
            let read = match dump {
                Reply::String(dump) => payload::read(&dump, &mut |_| true, &mut |it| {
                    assembler.on_event(Event::Element(it))
                }),
                _ => Err(Error::Unsupported(
                    "it must be copied again, and is longer than 480 MiB".to_owned(),
                )),
            };
            match read {
                Err(Error::Stopped) => ControlFlow::Break(()),
                read => assembler.on_event(Event::End(
                    read.unwrap_or_else(|it| Ending::Unsupported(it.to_string())),
                )),
            }
        },
    );
    assembler.finish(Ok(()))
}
