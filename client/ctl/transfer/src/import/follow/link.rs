//! The replica's side of Redis's replication protocol.
//!
//! After `PSYNC` a thread owns the socket. It moves all that arrives into the spool, and reports the committed offset.

use std::io::{self, BufRead, BufReader, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tinykv_console::failure::Failure;
use tinykv_keys::VALUE_BYTES_MAX;
use tinykv_records::Outcome;
use tinykv_types::number;
use tinykv_types::portable::Element;
use tinykv_types::rdb::file::{self, Event};
use tokio::time::Instant;

use super::checkpoint::Position;
use super::spool;
use crate::import::read::RecordSink;
use crate::import::redis::snapshot::{Assembler, MARK_BYTES, temporary_file_failure};
use crate::redis::address::Address;
use crate::redis::connection::{
    Connection, IO_TIMEOUT, Reply, connection_failure, unexpected_reply,
};

const SPOOL_FILE_BYTES: u64 = 256 << 20;
const BUFFER_BYTES: usize = 64 << 10;

/// The time between two reports of the offset. After a diskless snapshot, the stream begins only with a report.
const REPORT_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum length of the line before a snapshot.
const HEADER_BYTES_MAX: u64 = 1024;

const DROPPED_ADVICE: &str = "Redis's log has the reason, such as `client-output-buffer-limit \
     replica` or a snapshot that failed";

/// The stream of a server that has accepted the replica.
pub(super) struct Link {
    input: BufReader<spool::Reader>,
    /// The offset to report.
    committed: Arc<AtomicU64>,
}

/// The first thing that the server sends, with the position at which its commands begin.
pub(super) enum Start {
    Snapshot(Position),
    Stream(Position),
}

/// A replicated command.
pub(super) struct Command {
    /// At least one word.
    pub(super) words: Vec<Bytes>,
    /// False if words that TinyKV cannot store were replaced by empty ones.
    pub(super) is_whole: bool,
    /// The length in the stream.
    pub(super) len: u64,
}

impl Link {
    /// Attaches as a replica, if possible at a stored position.
    pub(super) fn open(
        address: &Address,
        stored: Option<&Position>,
    ) -> Result<(Link, Start), Failure> {
        let mut connection = Connection::open(address)?;
        let (history, next) = stored.map_or(("?", "-1".to_owned()), |it| {
            (&it.history, (it.offset + 1).to_string())
        });
        // Valkey 9 sends no field expiry to a replica of unknown version, and hangs up instead.
        let _redis_refuses_it = connection.call(&[b"REPLCONF", b"version", b"9.1.0"])?;
        let mut ask = |words: &[&[u8]]| match connection.call(words)? {
            Reply::Error(error) => Err(refusal(&error)),
            reply => reply.text(),
        };
        ask(&[b"REPLCONF", b"capa", b"eof", b"capa", b"psync2"])?;
        let reply = ask(&[b"PSYNC", history.as_bytes(), next.as_bytes()])?;
        let start = match (&Vec::from_iter(reply.split(' '))[..], stored) {
            (&["FULLRESYNC", history, offset], _) => Start::Snapshot(Position {
                history: history.to_owned(),
                offset: number::parse(offset.as_bytes())
                    .and_then(|it| it.try_into().ok())
                    .ok_or_else(unexpected_reply)?,
                database: 0,
                has_field_expiry: false,
                has_skipped: false,
            }),
            (&["CONTINUE", history], Some(stored)) => Start::Stream(Position {
                history: history.to_owned(),
                ..stored.clone()
            }),
            _ => return Err(unexpected_reply()),
        };
        let ((mut writer, reader), committed) =
            (spool::pipe(SPOOL_FILE_BYTES, IO_TIMEOUT), Arc::default());
        let link = Link {
            input: BufReader::with_capacity(BUFFER_BYTES, reader),
            committed: Arc::clone(&committed),
        };
        // The thread is not joined. It ends soon after the link is dropped.
        let spawned = std::thread::Builder::new()
            .name("import-replica".to_owned())
            .spawn(move || {
                if let Err(failure) = receive(connection, &mut writer, &committed) {
                    writer.fail(failure.to_string());
                }
            });
        spawned.map_err(|it| Failure::Refused(it.to_string()))?;
        Ok((link, start))
    }

    /// Passes the snapshot's records to `each`, and completes the position from its contents.
    pub(super) fn read_snapshot(
        &mut self,
        position: &mut Position,
        each: RecordSink<'_>,
    ) -> Outcome {
        let mut assembler = Assembler::new(each);
        let read = self.within_frame(&mut |input| {
            let read = file::read(input, &mut |event| {
                match &event {
                    Event::Property(name, value) if name == "repl-stream-db" => {
                        position.database = number::parse(value).unwrap_or(0).max(0)
                    }
                    Event::Element(Element::Field {
                        expires_at: Some(_),
                        ..
                    }) => position.has_field_expiry = true,
                    Event::ModuleData(_) | Event::ProducerIds => position.has_skipped = true,
                    _ => {}
                }
                assembler.on_event(event)
            });
            read.map_err(io::Error::other)
        });
        assembler.finish(read.map_err(|it| format!("Redis's snapshot cannot be read: {it}")))
    }

    pub(super) fn read_command(&mut self) -> Result<Command, Failure> {
        let start = self.consumed();
        let words = Reply::read(&mut self.input, VALUE_BYTES_MAX)?.array()?;
        if words.is_empty() {
            return Err(unexpected_reply());
        }
        let word = |reply| match reply {
            Reply::TooLong => Ok(Bytes::new()),
            reply => reply.bytes(),
        };
        Ok(Command {
            is_whole: !words.contains(&Reply::TooLong),
            words: words.into_iter().map(word).collect::<Result<_, _>>()?,
            len: self.consumed() - start,
        })
    }

    /// Sets the offset to report. Fails if the connection has ended.
    pub(super) fn acknowledge(&self, offset: u64) -> Result<(), Failure> {
        self.committed.store(offset, Ordering::Relaxed);
        self.input.get_ref().check().map_err(connection_failure)
    }

    /// Reads the snapshot, which either follows its length or stands between two equal marks.
    fn within_frame(
        &mut self,
        read: &mut dyn FnMut(&mut dyn Read) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut header = String::new();
        // The server sends empty lines while it writes the snapshot to its disk.
        while header.trim().is_empty() {
            header.clear();
            (&mut self.input)
                .take(HEADER_BYTES_MAX)
                .read_line(&mut header)?;
        }
        let header = header.trim();
        let is_whole = if let Some(mark) = header.strip_prefix("$EOF:") {
            let mut end = [0; MARK_BYTES];
            read(&mut self.input)?;
            self.input.read_exact(&mut end)?;
            end == mark.as_bytes()
        } else {
            let len = header.strip_prefix('$').and_then(|it| it.parse().ok());
            let mut body = (&mut self.input).take(len.ok_or_else(|| io::Error::other(header))?);
            read(&mut body)?;
            body.limit() == 0
        };
        is_whole.ok_or_else(|| io::Error::other("it does not end where the server says"))
    }

    fn consumed(&self) -> u64 {
        self.input.get_ref().position - self.input.buffer().len() as u64
    }
}

/// Returns the failure for an error in the replication protocol.
pub(super) fn refusal(error: &str) -> Failure {
    Failure::Refused(format!(
        "it refuses replication: {error}\nallow PSYNC and REPLCONF, or stop its writers and import without --follow"
    ))
}

fn receive(
    mut connection: Connection,
    spool: &mut spool::Writer,
    committed: &AtomicU64,
) -> Result<(), Failure> {
    let mut reported_at = Instant::now();
    let mut buffer = vec![0; BUFFER_BYTES];
    connection.set_read_timeout(REPORT_INTERVAL)?;
    while spool.has_reader() {
        let bytes = connection
            .read_bytes(&mut buffer)
            .map_err(|it| it.with_line(DROPPED_ADVICE))?;
        spool.write(bytes).map_err(temporary_file_failure)?;
        if reported_at.elapsed() >= REPORT_INTERVAL {
            let offset = committed.load(Ordering::Relaxed).to_string();
            connection.send(&[b"REPLCONF", b"ACK", offset.as_bytes()]);
            connection
                .flush()
                .map_err(|it| it.with_line(DROPPED_ADVICE))?;
            reported_at = Instant::now();
        }
    }
    Ok(())
}
