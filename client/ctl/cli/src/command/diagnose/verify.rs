//! `verify`: runs concurrent callers against a few registers and checks that the history is
//! linearizable.

use std::cell::Cell;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use tinykv_checker::{Action, Operation, Outcome, Violation};
use tinykv_client::RawClient;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::range::prefix_end;
use tinykv_console::signals::Signals;
use tokio::time::Instant;

const CALLERS: u64 = 8;

/// Number of registers in use at a time. Each round uses fresh registers, which keeps the checker's
/// search short.
const REGISTERS: u64 = 3;
const OPERATIONS_PER_ROUND: u64 = 300;

/// Maximum number of operations, because the history is held in memory.
const OPERATIONS_MAX: u64 = 500_000;

/// Minimum number of successful operations for a meaningful verdict.
const SUCCEEDED_MIN: usize = 20;

#[derive(Debug, clap::Args)]
#[command(
    after_help = "The keys have the prefix `tinykv-ctl/verify/` and are deleted at the end. You may kill stores during the run."
)]
pub(crate) struct Verify {
    /// Duration of the workload in seconds
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = tinykv_console::global::seconds)]
    duration: Duration,
    /// Write the whole history to FILE, as JSON lines
    #[arg(long, value_name = "FILE")]
    history: Option<PathBuf>,
}

struct Workload {
    prefix: String,
    began: Instant,
    duration: Duration,
    operations: Cell<u64>,
}

impl Verify {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let (client, prefix) = (
            global.raw_client(),
            format!("tinykv-ctl/verify/{:x}/", tinykv_backup::random_id()),
        );
        let clear = || client.delete_range(prefix.clone(), prefix_end(prefix.as_bytes()));
        // Fail early if a grant is missing or the cluster is unreachable.
        clear().await?;
        let mut signals = Signals::listen()?;
        let workload = Workload {
            prefix: prefix.clone(),
            began: Instant::now(),
            duration: self.duration,
            operations: Cell::new(0),
        };
        let history = tokio::select! {
            histories = join_all((0..CALLERS).map(|caller| workload.run_caller(caller, global.raw_client()))) => Some(histories.concat()),
            () = signals.next() => None,
        };
        let cleared = clear().await;
        let history = history.ok_or_else(|| Failure::Refused("interrupted".to_owned()))?;
        let verdict = check_history(&history, global);
        if let Some(path) = &self.history {
            std::fs::write(path, tinykv_checker::print(&history))
                .map_err(|error| Failure::Refused(format!("{}: {error}", path.display())))?;
        }
        verdict.and(cleared.map_err(|error| {
            Failure::from(error).with_line(&format!("the keys under {prefix} may be left"))
        }))
    }
}

fn check_history(history: &[Operation], global: &Global) -> Result<(), Failure> {
    match &tinykv_checker::check(history) {
        Ok(checked) if checked.succeeded < SUCCEEDED_MIN => Err(Failure::Unreachable(format!(
            "only {} operations succeeded: see `status`",
            checked.succeeded
        ))),
        Ok(tinykv_checker::CheckStats {
            keys,
            succeeded,
            unknown,
        }) => {
            let sentence = format!(
                "PASS: {succeeded} operations on {keys} keys are linearizable; {unknown} more were undetermined"
            );
            global.show(&json!({"linearizable": true, "operations": succeeded, "keys": keys, "undetermined": unknown}), &sentence);
            Ok(())
        }
        Err(violation @ Violation::NotLinearizable { key, operations }) => {
            let text = format!("FAIL: {violation}times are nanoseconds from the start");
            global.show(
                &json!({"linearizable": false, "key": key, "history": operations}),
                &text,
            );
            Err(Failure::Quiet)
        }
        Err(violation) => Err(Failure::Refused(format!(
            "there is no verdict ({violation}): try again"
        ))),
    }
}

impl Workload {
    /// Returns whether a caller begins another operation. A cluster that is slow but working gets the
    /// time for a verdict.
    fn continues_after(&self, last: Option<&Operation>) -> bool {
        let begun = self.operations.get();
        if self.began.elapsed() < self.duration {
            begun < OPERATIONS_MAX
        } else {
            begun < SUCCEEDED_MIN as u64 && last.is_none_or(Operation::succeeded)
        }
    }

    async fn run_caller(&self, caller: u64, client: RawClient) -> Vec<Operation> {
        let (mut history, mut random) = (Vec::new(), SmallRng::seed_from_u64(caller));
        let (now, mut seen) = (
            || self.began.elapsed().as_nanos() as u64,
            [const { None }; REGISTERS as usize],
        );
        while self.continues_after(history.last()) {
            let (number, register) = (
                self.operations.replace(self.operations.get() + 1),
                random.random_range(0..REGISTERS),
            );
            let key = format!(
                "{}{register}/{}",
                self.prefix,
                number / OPERATIONS_PER_ROUND
            );
            let (new, begin, seen) = (number.to_string(), now(), &mut seen[register as usize]);
            let (action, outcome) = match random.random_range(0..10) {
                0..5 => {
                    let found = client.get(key.clone()).await.map(text);
                    *seen = found.clone().ok().flatten();
                    (Action::Get, found.map(Outcome::Found))
                }
                5..7 => (
                    Action::Put(new.clone()),
                    client.put(key.clone(), new).await.map(|()| Outcome::Done),
                ),
                7..9 => {
                    let swap = client
                        .compare_and_swap(key.clone(), seen.clone().map(Bytes::from), new.clone())
                        .await;
                    let outcome = swap.map(|it| Outcome::Swapped {
                        swapped: it.swapped,
                        previous: text(it.previous),
                    });
                    (
                        Action::CompareAndSwap {
                            expected: seen.clone(),
                            new,
                        },
                        outcome,
                    )
                }
                _ => (
                    Action::Delete,
                    client.delete(key.clone()).await.map(|()| Outcome::Done),
                ),
            };
            let outcome = outcome.unwrap_or_else(|it| {
                if it.is_undetermined() {
                    Outcome::Unknown
                } else {
                    Outcome::DefinitelyNot
                }
            });
            history.push(Operation {
                client: caller,
                key,
                action,
                outcome,
                begin,
                end: now(),
                at_once: None,
            });
        }
        history
    }
}

fn text(value: Option<Bytes>) -> Option<String> {
    value.map(|it| String::from_utf8_lossy(&it).into_owned())
}
