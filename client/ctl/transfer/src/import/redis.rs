//! Reads the keys of a running Redis as records, with `SCAN` and the commands of each type.
//!
//! Strings and small collections are read in pipelines. A second connection reads long collections page by
//! page, under `WATCH`, so that a change between two pages is noticed. Such a collection gets no last record,
//! and so is not published. A write to any other key is noticed at the end ([`writes`]). Nothing is written to
//! the server. [`snapshot`] makes the same records from RDB.

mod pages;
pub(super) mod snapshot;
mod stream;
pub(super) mod survey;
mod writes;

use bytes::Bytes;
use tinykv_command::value::CollectionKind;
use tinykv_console::failure::Failure;
use tinykv_keys::{Database, check_key, check_value};
use tinykv_records::{Outcome, Problem, Record, UtcTime, kind_named};
use tinykv_types::portable::{Chunk, Element, Validator};

use super::read::RecordSink;
use crate::redis::address::Address;
use crate::redis::connection::{self, Connection, Reply};
use crate::redis::report::Report;
use pages::{PAGE_BYTES, PAGE_ELEMENTS, Pages};
use writes::WriteCounters;

/// Number of keys in one pipeline. The server buffers all their values.
const SCAN_COUNT: &[u8] = b"128";

const REFUSED: &str = "keys that cannot be imported";

/// The consequence of writes to a server while it is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OnWrite {
    Fail,
    Warn,
    Ignore,
}

/// A server that has accepted the login.
pub(super) struct Server {
    pipeline: Connection,
    pager: Connection,
    databases: Vec<Database>,
    /// Whether the server has `PEXPIRETIME`, which came with Redis 7.0.
    has_expiry_times: bool,
    /// The server's counters before anything was read.
    counters: WriteCounters,
    outcome: Outcome,
}

/// A key of a server or a snapshot.
struct Key {
    database: Database,
    name: Bytes,
    /// The kind of collection, or `None` for a string.
    kind: Option<CollectionKind>,
    expires_at: Option<UtcTime>,
    /// Whether the key is too large for a pipeline, or is a stream.
    needs_pages: bool,
}

/// Turns keys into records, and remembers those with problems.
struct Output<'a> {
    each: RecordSink<'a>,
    records: u64,
    refused: Report,
    changed: Report,
}

impl Server {
    /// Connects, and finds the databases to read. This blocks.
    pub(super) fn open(address: &Address) -> Result<Server, Failure> {
        let (mut pipeline, mut pager) = (Connection::open(address)?, Connection::open(address)?);
        let counters = WriteCounters::read(&mut pipeline)?;
        let databases = match address.database {
            Some(database) => vec![database],
            None => list_databases(&mut pipeline)?,
        };
        let mut outcome = Outcome {
            layout: address.to_string(),
            warnings: survey::warnings(&mut pipeline)?,
            ..Outcome::default()
        };
        survey::read_libraries(&mut pipeline, &mut outcome)?;
        pager.has_field_expiry = pager.has_command(b"HPEXPIRETIME")?;
        Ok(Server {
            has_expiry_times: pipeline.has_command(b"PEXPIRETIME")?,
            pipeline,
            pager,
            databases,
            counters,
            outcome,
        })
    }

    /// Passes all records to `each`. Keys that TinyKV cannot hold are skipped, and listed in the outcome.
    pub(super) fn run(mut self, on_write: OnWrite, each: RecordSink<'_>) -> Outcome {
        let mut output = Output::new(each);
        let mut databases = std::mem::take(&mut self.databases).into_iter();
        let read = databases.try_for_each(|it| self.read_database(it, &mut output));
        let read = read.and_then(|()| self.check_writes(on_write));
        let is_whole = read.is_ok();
        let problems = [
            read.unwrap_or_else(|it| Some(format!("{}: {it}", self.outcome.layout))),
            self.outcome.left_out.take(),
            output.refused.describe(REFUSED),
            output
                .changed
                .describe("collections that changed while they were read, and are not imported"),
        ];
        let problems: Vec<String> = problems.into_iter().flatten().collect();
        if is_whole {
            self.outcome.left_out = (!problems.is_empty()).then(|| problems.join("\n"));
        } else {
            let _ends_anyway = (output.each)(Err(Problem::at(0, None, problems.join("\n"))), false);
        }
        self.outcome
    }

    /// Returns the problem for which the import fails, if the server may have been written.
    fn check_writes(&mut self, on_write: OnWrite) -> Result<Option<String>, Failure> {
        if on_write == OnWrite::Ignore {
            return Ok(None);
        }
        let problem = self.counters.check_unchanged(&mut self.pipeline)?;
        let mut problem = problem.map(str::to_owned);
        if on_write == OnWrite::Warn {
            let warning = problem
                .take()
                .map(|it| format!("an import would fail: {it}"));
            self.outcome.warnings.extend(warning);
        }
        Ok(problem)
    }

    fn read_database(
        &mut self,
        database: Database,
        output: &mut Output<'_>,
    ) -> Result<(), Failure> {
        // Databases ascend, and some proxies have no `SELECT`.
        if database.number() > 0 {
            for connection in [&mut self.pipeline, &mut self.pager] {
                connection
                    .call(&[b"SELECT", database.to_string().as_bytes()])?
                    .bytes()?;
            }
        }
        let mut cursor = Bytes::from_static(b"0");
        loop {
            let [next, names] = self
                .pipeline
                .call(&[b"SCAN", &cursor, b"COUNT", SCAN_COUNT])?
                .tuple()?;
            let keys = self.describe(database, names.strings()?, output)?;
            self.read_keys(&keys, output)?;
            cursor = next.bytes()?;
            if cursor == "0" {
                return Ok(());
            }
        }
    }

    /// Returns the keys that still exist and have a supported type.
    fn describe(
        &mut self,
        database: Database,
        names: Vec<Bytes>,
        output: &mut Output<'_>,
    ) -> Result<Vec<Key>, Failure> {
        let (expiry, base_ms): (&[u8], _) = if self.has_expiry_times {
            (b"PEXPIRETIME", 0)
        } else {
            (b"PTTL", UtcTime::now().ms)
        };
        for name in &names {
            self.pipeline.send(&[b"TYPE", name]);
            self.pipeline.send(&[expiry, name]);
            self.pipeline.send(&[b"MEMORY", b"USAGE", name]);
        }
        let mut keys = Vec::new();
        for name in names {
            let type_name = self.pipeline.receive()?.text()?;
            let expiry_ms: i64 = self.pipeline.receive()?.number()?;
            // The size is only a hint, and some providers disable `MEMORY`.
            let size: usize = self.pipeline.receive()?.number().unwrap_or(0);
            let kind = kind_named(type_name.as_bytes());
            let key = Key {
                database,
                name,
                kind,
                expires_at: u64::try_from(expiry_ms)
                    .ok()
                    .map(|ms| UtcTime::new(base_ms + ms)),
                needs_pages: kind
                    .is_some_and(|it| it == CollectionKind::Stream || size > PAGE_BYTES),
            };
            match (kind, type_name.as_str()) {
                _ if type_name == "none" || expiry_ms == -2 => {}
                (Some(_), _) | (_, "string") => keys.push(key),
                (_, other) => output.refused.add(
                    key.database,
                    &key.name,
                    &format!("the type {other} is not supported"),
                ),
            }
        }
        Ok(keys)
    }

    fn read_keys(&mut self, keys: &[Key], output: &mut Output<'_>) -> Result<(), Failure> {
        let (mut long, short): (Vec<&Key>, Vec<&Key>) = keys.iter().partition(|it| it.needs_pages);
        let pages = |key: &Key| Some(Pages::new(key.name.clone(), key.kind?, PAGE_ELEMENTS));
        for key in &short {
            match pages(key) {
                Some(pages) => pages.request(&mut self.pipeline),
                None => self.pipeline.send(&[b"GET", &key.name]),
            }
        }
        let (mut whole, mut bytes) = (Vec::new(), 0);
        for key in short {
            match (self.pipeline.receive()?, pages(key)) {
                (Reply::Null, _) => {}
                (Reply::TooLong, _) => {
                    output
                        .refused
                        .add(key.database, &key.name, connection::TOO_LONG)
                }
                (reply, None) => output.emit_record(key, reply.bytes()?)?,
                (reply, Some(mut pages)) => match pages.on_reply(reply) {
                    Ok(elements) if pages.is_over => {
                        bytes += elements.iter().map(Element::size).sum::<usize>();
                        whole.push((key, elements));
                    }
                    _ => long.push(key),
                },
            }
            if bytes > PAGE_BYTES {
                bytes = 0;
                self.emit_whole(std::mem::take(&mut whole), output)?;
            }
        }
        self.emit_whole(whole, output)?;
        long.into_iter()
            .try_for_each(|key| self.read_paged(key, output))
    }

    fn emit_whole(
        &mut self,
        whole: Vec<(&Key, Vec<Element>)>,
        output: &mut Output<'_>,
    ) -> Result<(), Failure> {
        for (key, elements) in &whole {
            pages::request_expiries(&mut self.pager, &key.name, elements);
        }
        for (key, mut elements) in whole {
            pages::receive_expiries(&mut self.pager, &mut elements)?;
            let chunk = Chunk {
                is_last: true,
                ..key.chunk(0, elements)
            };
            output.emit_chunk(key, &chunk, &mut Validator::default())?;
        }
        Ok(())
    }

    fn read_paged(&mut self, key: &Key, output: &mut Output<'_>) -> Result<(), Failure> {
        let kind = key.kind.expect("only collections have pages");
        let is_watched = self.pager.call(&[b"WATCH", &key.name])?.bytes().is_ok();
        let (mut offset, refused_before) = (0, output.refused.count);
        let mut validator = Validator::default();
        let mut pass = |elements: Vec<Element>| {
            if output.refused.count == refused_before && !elements.is_empty() {
                let chunk = key.chunk(offset, elements);
                output.emit_chunk(key, &chunk, &mut validator)?;
                offset = chunk.end();
            }
            Ok(())
        };
        let read = match kind {
            CollectionKind::Stream => stream::read(&mut self.pager, &key.name, &mut pass),
            _ => Pages::new(key.name.clone(), kind, 1).read_all(&mut self.pager, &mut pass),
        };
        match read {
            Err(Failure::Refused(reason)) => output.refused.add(key.database, &key.name, &reason),
            read => read?,
        }
        if is_watched {
            self.pager.call(&[b"MULTI"])?;
            if self.pager.call(&[b"EXEC"])? == Reply::Null {
                output.changed.add(
                    key.database,
                    &key.name,
                    "pause its writers, and import again",
                );
                return Ok(());
            }
        }
        if output.refused.count == refused_before {
            let last = Chunk {
                is_last: true,
                ..key.chunk(offset, Vec::new())
            };
            output.emit_chunk(key, &last, &mut validator)?;
        }
        Ok(())
    }
}

impl Key {
    /// Returns a chunk of the key's collection that is not the last.
    fn chunk(&self, offset: u64, elements: Vec<Element>) -> Chunk {
        Chunk {
            kind: self.kind.expect("only collections have chunks"),
            expires_at: self.expires_at.map(Into::into),
            offset,
            is_last: false,
            elements,
        }
    }
}

impl<'a> Output<'a> {
    fn new(each: RecordSink<'a>) -> Output<'a> {
        Output {
            each,
            records: 0,
            refused: Report::default(),
            changed: Report::default(),
        }
    }

    fn emit_chunk(
        &mut self,
        key: &Key,
        chunk: &Chunk,
        validator: &mut Validator,
    ) -> Result<(), Failure> {
        match validator.admit(chunk) {
            // The key was deleted after the scan.
            Ok(()) if chunk.end() == 0 => {}
            Ok(()) => self.emit_record(key, chunk.encode())?,
            Err(reason) => self.refused.add(key.database, &key.name, reason),
        }
        Ok(())
    }

    /// Passes on a string or an encoded chunk. Fails once the import has stopped.
    fn emit_record(&mut self, key: &Key, value: Bytes) -> Result<(), Failure> {
        let Some(raw_key) = key.database.raw_key(&key.name) else {
            self.refused
                .add(key.database, &key.name, "its prefix is reserved");
            return Ok(());
        };
        let string = if key.kind.is_none() { &value[..] } else { b"" };
        if let Err(error) = check_key(&raw_key).and(check_value(string)) {
            self.refused
                .add(key.database, &key.name, &error.to_string());
            return Ok(());
        }
        self.records += 1;
        let record = Record {
            line: self.records,
            text_bytes: raw_key.len() + value.len(),
            key: raw_key.into(),
            value,
            is_chunk: key.kind.is_some(),
            expires_at: key.expires_at,
        };
        (self.each)(Ok(record), false)
            .continue_value()
            .ok_or(Failure::Quiet)
    }
}

/// Returns database 0 and the others that have keys.
pub(super) fn list_databases(connection: &mut Connection) -> Result<Vec<Database>, Failure> {
    let info = connection.call(&[b"INFO", b"keyspace"])?.text();
    let info =
        info.map_err(|it| it.with_line("name one database in the URL, as in redis://HOST:PORT/0"))?;
    let number = |line: &str| line.strip_prefix("db")?.split(':').next()?.parse().ok();
    let mut all = vec![Database::default()];
    for number in info.lines().filter_map(number).filter(|it| *it > 0) {
        all.push(Database::new(number).ok_or_else(|| {
            Failure::Refused(format!(
                "database {number} has keys, and TinyKV has only 0 to 15; move them, or name one database in the URL"
            ))
        })?);
    }
    Ok(all)
}
