//! Copies raw keys and functions to a Redis server.
//!
//! Each key is one `RESTORE`, so it arrives whole or not at all. Memory holds one pipeline and one encoded
//! collection. A key that the server refuses is listed, and the export continues.

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tinykv_client::Scan;
use tinykv_command::value::CollectionKind;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output::{self, Output};
use tinykv_console::progress::{Progress, TransferStats};
use tinykv_keys::Database;
use tinykv_records::UtcTime;
use tinykv_types::commands::replay::{STATE_PREFIX, state_database};
use tinykv_types::portable::Chunk;
use tinykv_types::rdb::payload::{self, Dialect, Encoder, LengthForm};

use super::raw::Destination;
use super::{CopyError, Export, ExportSummary, is_lock, live};
use crate::libraries;
use crate::redis::address::Address;
use crate::redis::connection::{Connection, Reply};
use crate::redis::report::Report;

/// The replies are read when a pipeline reaches either limit.
const PIPELINE_KEYS: usize = 512;
const PIPELINE_BYTES: usize = 1 << 20;

/// The longest argument that Redis accepts by default.
const PAYLOAD_BYTES_MAX: usize = 512 << 20;

const TOO_LONG: &str = "it is longer than the 512 MiB that Redis accepts";
const NO_FIELD_EXPIRY: &str = "the expiry of fields needs Redis 7.4 or Valkey 9";
const NOT_EMPTY: &str = "it has keys, or reports no key count. Empty it first, or keys that were deleted in TinyKV \
                         return; --yes keeps them, and replaces those of the same names";

/// The beginnings of errors that all further keys would get too.
const FATAL_ERRORS: [&str; 5] = [
    "OOM",
    "READONLY",
    "LOADING",
    "MISCONF",
    "ERR unknown command",
];

/// A server that receives keys.
pub(super) struct Server {
    address: Address,
    connection: Connection,
    dialect: Dialect,
    /// The server's form, once a stream has needed it.
    length_form: Option<LengthForm>,
    selected: Database,
    /// The collection that is being read, unless it has become too long.
    encoder: Option<Encoder>,
    /// The name and size of each key whose reply is outstanding, and their total size.
    unanswered: Vec<(Vec<u8>, usize)>,
    unanswered_bytes: usize,
    moved: TransferStats,
    /// The number of locks that were left out.
    locks: u64,
    refused: Report,
    progress: Progress,
}

impl Server {
    /// Connects, and finds the encodings that the server reads.
    pub(super) fn open(address: &Address) -> Result<Server, Failure> {
        let mut connection = Connection::open(address)?;
        connection.has_field_expiry = connection.has_command(b"HPEXPIRETIME")?;
        let info = connection.info("server")?;
        let major = |name| info.field(name)?.split('.').next()?.parse::<u32>().ok();
        Ok(Server {
            address: address.clone(),
            connection,
            dialect: match (major("valkey_version"), major("redis_version")) {
                (Some(9..), _) => Dialect::Valkey9,
                (_, Some(..7)) => Dialect::Redis6,
                _ => Dialect::Redis74,
            },
            selected: Database::default(),
            length_form: None,
            encoder: None,
            unanswered: Vec::new(),
            unanswered_bytes: 0,
            moved: TransferStats::default(),
            locks: 0,
            refused: Report::default(),
            progress: Progress::new(None),
        })
    }

    /// Fails if a database that is to be written has keys.
    pub(super) fn check_empty(&mut self) -> Result<(), Failure> {
        let info = self.connection.info("keyspace")?;
        let mut wanted = (0..).map_while(Database::new).filter(|it| self.wants(*it));
        if info.0.is_empty() || wanted.any(|it| info.field(&format!("db{it}")).is_some()) {
            Err(Failure::Refused(NOT_EMPTY.to_owned()))
        } else {
            Ok(())
        }
    }

    /// Copies a range of keys and all functions, and prints a summary.
    pub(super) async fn copy(
        mut self,
        global: &Global,
        range: Scan,
        export: &Export,
    ) -> Result<(), Failure> {
        let copied = live::copy_raw(global, range.clone(), export, &mut self).await;
        copied.map_err(|error| match error {
            CopyError::Read(failure) => failure,
            CopyError::Write(error) => Failure::Refused(error.to_string()),
        })?;
        self.receive().map_err(|it| self.address.attribute(it))?;
        let took = self.progress.finish();
        let mut problems = Vec::from_iter(self.refused.describe("keys that were not exported"));
        let mut exported = ExportSummary {
            moved: self.moved,
            locks: self.locks,
            ..ExportSummary::default()
        };
        let texts = libraries::texts(global).await;
        for text in texts.iter().flatten() {
            let reply = self
                .connection
                .call(&[b"FUNCTION", b"LOAD", b"REPLACE", text]);
            if let Reply::Error(error) = reply.map_err(|it| self.address.attribute(it))? {
                problems.push(format!(
                    "the functions of `{}` were not exported: {error}",
                    libraries::title(text)
                ));
            }
        }
        problems.extend(
            texts
                .err()
                .map(|it| format!("functions were not exported: {it}")),
        );
        exported
            .left_out
            .extend(live::other_keys(global, range, &export.kind).await);
        exported.warn();
        match global.output() {
            Output::Json => output::print_json(&exported),
            _ => output::print_note(&format!(
                "exported {} to {}",
                self.moved.summary(took),
                self.address
            )),
        }
        if problems.is_empty() {
            Ok(())
        } else {
            Err(Failure::Refused(problems.join("\n")))
        }
    }

    /// Has the server encode an entry of a telling length, under a key that exists only within one transaction.
    fn find_length_form(&mut self) -> Result<LengthForm, Failure> {
        self.receive()?;
        // The server cannot compress random bytes, and puts 5 more before them.
        let mut random = SmallRng::seed_from_u64(1);
        let value: Vec<u8> = (0..(1 << 14) - 1 - 5).map(|_| random.random()).collect();
        let key = [STATE_PREFIX.as_bytes(), &value[..16]].concat();
        let queued: [&[&[u8]]; 4] = [
            &[b"MULTI"],
            &[b"XADD", &key, b"*", b"field", &value],
            &[b"DUMP", &key],
            &[b"DEL", &key],
        ];
        for words in queued {
            self.connection.call(words)?.bytes()?;
        }
        let [_, dump, _] = self.connection.call(&[b"EXEC"])?.tuple()?;
        let dump = dump.bytes()?;
        let minimal = [&value[value.len() - 16..], b"\x7f\xff"].concat();
        Ok(if dump.windows(minimal.len()).any(|it| it == minimal) {
            LengthForm::Minimal
        } else {
            LengthForm::Padded
        })
    }

    fn wants(&self, database: Database) -> bool {
        self.address.database.is_none_or(|it| it == database)
    }

    /// Sends a key's payload, which is `None` if it is too long.
    fn restore(
        &mut self,
        raw_key: &[u8],
        payload: Option<Bytes>,
        expiry_ms: Option<u64>,
    ) -> Result<(), Failure> {
        let Some((database, name)) = Database::of(raw_key).filter(|it| self.wants(it.0)) else {
            return Ok(());
        };
        if database == state_database() && name.starts_with(STATE_PREFIX.as_bytes()) {
            return Ok(());
        }
        let Some(payload) = payload.filter(|it| it.len() <= PAYLOAD_BYTES_MAX) else {
            self.refused.add(database, name, TOO_LONG);
            return Ok(());
        };
        if payload::has_field_expiry(&payload) && !self.connection.has_field_expiry {
            self.refused.add(database, name, NO_FIELD_EXPIRY);
            return Ok(());
        }
        if database != self.selected {
            self.receive()?;
            self.connection
                .call(&[b"SELECT", database.to_string().as_bytes()])?
                .bytes()?;
            self.selected = database;
        }
        let expiry = expiry_ms.unwrap_or(0).to_string();
        self.connection.send(&[
            b"RESTORE",
            name,
            expiry.as_bytes(),
            &payload,
            b"REPLACE",
            b"ABSTTL",
        ]);
        self.unanswered
            .push((name.to_vec(), name.len() + payload.len()));
        self.unanswered_bytes += name.len() + payload.len();
        if self.unanswered.len() >= PIPELINE_KEYS || self.unanswered_bytes >= PIPELINE_BYTES {
            self.receive()?;
        }
        Ok(())
    }

    fn receive(&mut self) -> Result<(), Failure> {
        for (name, bytes) in self.unanswered.drain(..) {
            match self.connection.receive()? {
                Reply::Error(error) if FATAL_ERRORS.iter().any(|it| error.starts_with(it)) => {
                    return Err(Failure::Refused(error));
                }
                Reply::Error(error) => self.refused.add(self.selected, &name, &error),
                _ => {
                    self.moved.records += 1;
                    self.moved.bytes += bytes as u64;
                }
            }
        }
        self.progress.advance(
            std::mem::take(&mut self.unanswered_bytes) as u64,
            self.moved.records,
        );
        Ok(())
    }
}

impl Destination for Server {
    fn add(
        &mut self,
        key: &[u8],
        value: &[u8],
        expires_at: Option<UtcTime>,
    ) -> Result<(), CopyError> {
        if is_lock(value, expires_at) {
            self.locks += 1;
            return Ok(());
        }
        self.restore(
            key,
            Some(payload::encode_string(value)),
            expires_at.map(|it| it.ms),
        )
        .map_err(|it| CopyError::Read(self.address.attribute(it)))
    }

    fn add_chunk(&mut self, key: &[u8], chunk: Chunk) -> Result<(), CopyError> {
        if chunk.offset == 0 {
            if chunk.kind == CollectionKind::Stream && self.length_form.is_none() {
                let form = self.find_length_form();
                self.length_form =
                    Some(form.map_err(|it| CopyError::Read(self.address.attribute(it)))?);
            }
            self.encoder = Some(
                Encoder::new(chunk.kind).with_length_form(self.length_form.unwrap_or_default()),
            );
        }
        if let Some(encoder) = &mut self.encoder {
            let now = UtcTime::now().into();
            chunk
                .elements
                .iter()
                .filter(|it| !it.is_expired(now))
                .for_each(|it| encoder.push(it));
        }
        self.encoder.take_if(|it| it.size() > PAYLOAD_BYTES_MAX);
        if !chunk.is_last || self.encoder.as_ref().is_some_and(Encoder::is_empty) {
            return Ok(());
        }
        let payload = self.encoder.take().map(|it| it.finish(self.dialect));
        self.restore(key, payload, chunk.expires_at.map(|it| it.0))
            .map_err(|it| CopyError::Read(self.address.attribute(it)))
    }
}
