//! Groups records into batches on a dedicated thread, so that a blocking read from a pipe does not
//! stall the writes in flight.
//!
//! A batch is sent when it is full, or earlier if no more input is available and the writer is
//! idle. A slow pipe is therefore not delayed, and a fast one produces full batches.

use std::io::Read;
use std::ops::ControlFlow;

use bytes::Bytes;
use tinykv_client::lock::is_lock_value;
use tinykv_records::{Decompressed, FormatOptions, Lookahead, Outcome, Problem, Reader, Record};
use tokio::sync::mpsc;

use super::redis::snapshot;

/// Maximum number of records in a batch, which is the limit of one request to a store.
pub(super) const BATCH_RECORDS_MAX: usize = 512;

/// Total size of keys and values at which a batch is full. The last record may exceed the limit.
pub(super) const BATCH_BYTES_MAX: usize = 1 << 20;

/// The limits of a batch that is [loaded](tinykv_client::RawClient::load). Such batches begin once a
/// file's keys have ascended for that many bytes.
const RUN_RECORDS_MAX: usize = 64 << 10;
const RUN_BYTES_MAX: usize = 15 << 18;

/// The receiver of records. See [`Reader::run`].
pub(super) type RecordSink<'a> =
    &'a mut dyn FnMut(Result<Record, Problem>, bool) -> ControlFlow<()>;

/// Records that are written together, in input order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Batch {
    /// The `end` of the previous batch, or the number of skipped records.
    pub(super) before: u64,
    /// Number of input records up to the last one that completes a value. An import can resume there.
    pub(super) end: u64,
    pub(super) records: Vec<Record>,
    /// Number of input records that are not among `records`, because they are locks.
    pub(super) locks: u64,
    /// Total size of the keys and values.
    pub(super) bytes: usize,
    /// Size of the input text in bytes, including skipped records that precede the batch.
    pub(super) text_bytes: u64,
    /// Whether the records are part of a long run of plain strings with ascending keys.
    pub(super) is_run: bool,
}

impl Batch {
    /// Creates an empty batch that follows the first `records` records.
    fn after(records: u64) -> Batch {
        Batch {
            before: records,
            end: records,
            ..Batch::default()
        }
    }

    pub(super) fn push(&mut self, record: Record) {
        self.bytes += record.key.len() + record.value.len();
        self.text_bytes += record.text_bytes as u64;
        self.records.push(record);
    }

    fn is_empty(&self) -> bool {
        self.records.is_empty() && self.locks == 0
    }

    fn is_full(&self) -> bool {
        if self.is_run {
            self.records.len() >= RUN_RECORDS_MAX || self.bytes >= RUN_BYTES_MAX
        } else {
            self.records.len() >= BATCH_RECORDS_MAX || self.bytes >= BATCH_BYTES_MAX
        }
    }
}

/// The latest plain strings whose keys ascend.
#[derive(Default)]
struct SortedRun {
    last: Bytes,
    bytes: usize,
}

impl SortedRun {
    /// Adds a record or starts again, and returns whether the run is long.
    fn extend(&mut self, record: &Record) -> bool {
        let continues = record.key > self.last && !record.is_chunk && record.expires_at.is_none();
        self.last = record.key.clone();
        // The batch with the run's first record is full before the run counts as long.
        let is_long = continues && self.bytes >= RUN_BYTES_MAX;
        self.bytes = if continues {
            self.bytes + record.key.len() + record.value.len()
        } else {
            0
        };
        is_long
    }
}

/// A message from the reader thread.
#[derive(Debug)]
pub(super) enum ReaderEvent {
    Batch(Batch),
    /// Part of the input is not a valid record.
    Problem(Problem),
    /// Reading has finished. Describes the format in which the input was read.
    Layout(Outcome),
}

/// Options for the reader thread.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReaderOptions {
    /// Number of leading records to skip.
    pub(super) skip: u64,
    /// The value of `--skip`, which must not divide a collection. A check skips nothing itself.
    pub(super) resumes_after: u64,
    /// Whether to continue reading after a problem.
    pub(super) continues_on_error: bool,
    /// Whether the records become transactional keys, which cannot expire.
    pub(super) is_transactional: bool,
    /// Whether sorted records may form large batches. Those of a pipe must not wait for one to fill.
    pub(super) forms_runs: bool,
}

/// Starts the reader thread, which stops when the receiver is dropped. Memory is bounded by one
/// batch in the channel, one being built, and those in flight.
pub(super) fn start(
    input: impl Read + Send + 'static,
    patience: Lookahead,
    choices: FormatOptions,
    plan: ReaderOptions,
) -> std::io::Result<mpsc::Receiver<ReaderEvent>> {
    spawn(plan, move |each| {
        let reader = match Decompressed::open(input, patience) {
            Ok(input) if input.is_rdb(&choices) => {
                return snapshot::read_file(input.into_read(), each);
            }
            input => input.and_then(|it| Reader::open(it, &choices)),
        };
        match reader {
            Ok(reader) => reader.run(each),
            Err(problem) => {
                let _ends_anyway = each(Err(problem), false);
                Outcome::default()
            }
        }
    })
}

/// Like [`start`], for the records that `produce` passes to its argument.
pub(super) fn spawn(
    plan: ReaderOptions,
    produce: impl FnOnce(RecordSink<'_>) -> Outcome + Send + 'static,
) -> std::io::Result<mpsc::Receiver<ReaderEvent>> {
    let (sender, receiver) = mpsc::channel(1);
    // The thread is not joined, because a read blocked on a terminal must not keep the process from
    // exiting.
    std::thread::Builder::new()
        .name("import-reader".to_owned())
        .spawn(move || read(produce, &sender, plan))?;
    Ok(receiver)
}

fn read(
    produce: impl FnOnce(RecordSink<'_>) -> Outcome,
    sender: &mpsc::Sender<ReaderEvent>,
    plan: ReaderOptions,
) {
    let mut batch = Batch::default();
    let mut run = SortedRun::default();
    let (mut count, mut complete) = (0, 0);
    let send = |event| match sender.blocking_send(event) {
        Ok(()) => ControlFlow::Continue(()),
        Err(_gone) => ControlFlow::Break(()),
    };
    let layout = produce(&mut |read, may_wait| {
        let read = read.and_then(|record| match record.expires_at {
            _ if plan.is_transactional && record.is_chunk => {
                let what = "transactional keys cannot hold collections; import without --txn";
                Err(Problem::at(record.line, None, what.to_owned()))
            }
            _ if count == plan.resumes_after && complete < count => {
                let what =
                    format!("--skip {count} ends inside a collection; use --skip {complete}");
                count += 1;
                Err(Problem::at(record.line, None, what))
            }
            Some(_) if plan.is_transactional => {
                let what =
                    "transactional keys cannot expire; remove expires_at, or import without --txn";
                Err(Problem::at(record.line, None, what.to_owned()))
            }
            _ => Ok(record),
        });
        if read.as_ref().is_ok_and(Record::is_last) {
            complete = count + 1;
        }
        match read {
            Ok(record) if count < plan.skip => {
                count += 1;
                batch.text_bytes += record.text_bytes as u64;
                (batch.before, batch.end) = (count, count);
                return ControlFlow::Continue(());
            }
            // A copy of a lock would revive it, or take it from its holder. Its expiry is not required,
            // because older releases of `scan` have printed none.
            Ok(record)
                if !plan.is_transactional && !record.is_chunk && is_lock_value(&record.value) =>
            {
                count += 1;
                batch.locks += 1;
                batch.text_bytes += record.text_bytes as u64;
                batch.end = complete;
            }
            Ok(record) => {
                count += 1;
                batch.is_run = plan.forms_runs && run.extend(&record);
                batch.push(record);
                batch.end = complete;
            }
            Err(problem) => {
                if !batch.is_empty() {
                    send(ReaderEvent::Batch(std::mem::replace(
                        &mut batch,
                        Batch::after(complete),
                    )))?;
                }
                send(ReaderEvent::Problem(problem))?;
                return if plan.continues_on_error {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                };
            }
        }
        let writer_is_idle = sender.capacity() == sender.max_capacity();
        if batch.is_full() || (may_wait && writer_is_idle && !batch.is_run) {
            send(ReaderEvent::Batch(std::mem::replace(
                &mut batch,
                Batch::after(complete),
            )))?;
        }
        ControlFlow::Continue(())
    });
    // Send errors are harmless: they only mean that the receiver was dropped.
    if !batch.is_empty() {
        let _ = send(ReaderEvent::Batch(batch));
    }
    let _ = send(ReaderEvent::Layout(layout));
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::*;

    fn all(input: impl Into<Vec<u8>>, plan: ReaderOptions) -> (Vec<Batch>, Vec<String>) {
        let input = Cursor::new(input.into());
        let choices = FormatOptions::default();
        let mut receiver = start(input, Lookahead::Whole, choices, plan).expect("a thread");
        let (mut batches, mut problems) = (Vec::new(), Vec::new());
        while let Some(event) = receiver.blocking_recv() {
            match event {
                ReaderEvent::Batch(batch) => batches.push(batch),
                ReaderEvent::Problem(problem) => problems.push(problem.to_string()),
                ReaderEvent::Layout(_) => {}
            }
        }
        (batches, problems)
    }

    const TO_THE_END: ReaderOptions = ReaderOptions {
        skip: 0,
        resumes_after: 0,
        continues_on_error: true,
        is_transactional: false,
        forms_runs: false,
    };

    fn lines(batches: &[Batch]) -> Vec<u64> {
        let records = batches.iter().flat_map(|batch| &batch.records);
        records.map(|record| record.line).collect()
    }

    #[test]
    fn batches_are_bounded_and_in_order() {
        let input: String = (0..2_000).map(|n| format!("key {n}\tvalue\n")).collect();
        let (batches, problems) = all(input.clone(), TO_THE_END);
        assert_eq!(problems, [""; 0]);
        assert_eq!(lines(&batches), (1..=2_000).collect::<Vec<u64>>());
        let mut before = 0;
        for batch in &batches {
            assert!(batch.records.len() <= BATCH_RECORDS_MAX);
            assert_eq!(batch.before, before);
            before += batch.records.len() as u64;
        }
        let bytes: u64 = batches.iter().map(|batch| batch.text_bytes).sum();
        assert_eq!(bytes, input.len() as u64);
    }

    #[test]
    fn big_records_fill_a_batch() {
        let value = "v".repeat(BATCH_BYTES_MAX / 2);
        let input: String = (0..6).map(|n| format!("{n}\t{value}\n")).collect();
        let (batches, problems) = all(input, TO_THE_END);
        assert_eq!(problems, [""; 0]);
        assert!(batches.iter().all(|batch| batch.records.len() <= 2));
    }

    #[test]
    fn reading_stops_or_continues_at_a_problem_as_configured() {
        let input = "a\tb\nc\td\nno tab\ne\tf\n";
        let expected = "line 3: no tab between key and value; write the key, a tab and the value on one \
                    line";
        let (batches, problems) = all(input, TO_THE_END);
        assert_eq!(
            (lines(&batches), &problems[..]),
            (vec![1, 2, 4], &[expected.to_owned()][..])
        );
        let stop = ReaderOptions {
            continues_on_error: false,
            ..TO_THE_END
        };
        let (batches, problems) = all(input, stop);
        assert_eq!((lines(&batches), problems.len()), (vec![1, 2], 1));
    }

    #[test]
    fn skipped_records_still_count_as_bytes_read() {
        let plan = ReaderOptions {
            skip: 2,
            ..TO_THE_END
        };
        let (batches, _) = all("a\tb\nc\td\n\ne\tf\n", plan);
        assert_eq!(lines(&batches), [4]);
        assert_eq!((batches[0].before, batches[0].text_bytes), (2, 12));
    }

    #[test]
    fn locks_are_counted_and_left_out_of_raw_keys() {
        let input = "a\tlock1 7 2 9 job\nb\tlock1 is text\nc\tlock1 7 2 9 job\n";
        let (batches, _) = all(input, TO_THE_END);
        assert_eq!(lines(&batches), [2]);
        assert_eq!(batches.iter().map(|it| it.locks).sum::<u64>(), 2);
        assert_eq!(batches.last().map(|it| it.end), Some(3));
        let plan = ReaderOptions {
            is_transactional: true,
            ..TO_THE_END
        };
        assert_eq!(lines(&all(input, plan).0), [1, 2, 3]);
    }

    #[test]
    fn an_import_never_resumes_inside_a_collection() {
        let part = |offset| {
            let more = offset < 1_100;
            format!(r#"{{"key":"k","type":"list","offset":{offset},"more":{more},"items":["a"]}}"#)
        };
        let input = Vec::from_iter((0..=1_100).map(part)).join("\n");
        let (mut batches, _) = all(input.clone(), TO_THE_END);
        assert_eq!(batches.pop().map(|it| it.before..it.end), Some(0..1_101));
        assert!(batches.iter().all(|it| it.end == 0));
        let plan = ReaderOptions {
            resumes_after: 7,
            ..TO_THE_END
        };
        assert_eq!(
            all(input, plan).1,
            ["line 8: --skip 7 ends inside a collection; use --skip 0"]
        );
    }

    #[test]
    fn an_endless_line_is_refused_before_it_exhausts_memory() {
        let plan = ReaderOptions {
            continues_on_error: false,
            ..TO_THE_END
        };
        let endless = std::io::repeat(b'x');
        let mut events =
            start(endless, Lookahead::First, FormatOptions::default(), plan).expect("a thread");
        let Some(ReaderEvent::Problem(problem)) = events.blocking_recv() else {
            panic!("no problem was reported");
        };
        assert!(
            problem.to_string().starts_with("line 1: more than"),
            "{problem}"
        );
    }
}
