//! A workload that invites write skew and phantoms: transactions get and scan small tables, and append to
//! other rows. New tables replace the old ones, so that rows keep appearing.
//!
//! Some transactions are closures that lock rows between their reads, and then return an error.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use futures::future::BoxFuture;
use tinykv_client::{Bytes, Scan, Transaction, TransactionClient, TransactionError};
use tinykv_env::Prng;

use crate::cycles::{self, Lists, Read, Record, Verdict};
use crate::lists;

const ROWS: u64 = 3;

/// The tables of one run, and its history.
pub struct Tables {
    /// Each has one table at a time.
    prefixes: [String; 2],
    is_serializable: bool,
    records: Mutex<BTreeMap<u64, Record>>,
}

/// The random calls of one transaction, and their results.
struct Program {
    tables: [String; 2],
    has_scans: bool,
    random: Prng,
    record: Record,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Locking {
    Optimistic,
    Pessimistic,
}

impl Tables {
    /// Creates a workload whose keys begin with `prefixes`.
    pub fn new(prefixes: [String; 2], is_serializable: bool) -> Tables {
        Tables {
            prefixes,
            is_serializable,
            records: Mutex::default(),
        }
    }

    /// Runs one random transaction on the tables with the number `generation`.
    pub fn transact<'a>(
        &'a self,
        client: &'a TransactionClient,
        generation: u64,
        random: Prng,
    ) -> BoxFuture<'a, Result<(), TransactionError>> {
        let tables = self
            .prefixes
            .each_ref()
            .map(|it| format!("{it}{generation:06}/"));
        let mut program = Program {
            tables,
            // Write skew needs two gets of each other's rows, so some tables have no scans.
            has_scans: !generation.is_multiple_of(3),
            random,
            record: Record::default(),
        };
        if self.is_serializable && program.random.chance(5) {
            Box::pin(self.refuse(client.serializable(), program))
        } else {
            Box::pin(self.append(client, program))
        }
    }

    /// Reads some rows, appends to others, and commits.
    async fn append(
        &self,
        client: &TransactionClient,
        mut program: Program,
    ) -> Result<(), TransactionError> {
        // T5 also holds beside transactions without the option. Here those read only what they write.
        let reads = *program.random.pick(&[0, 1, 1, 1, 2, 2]).expect("a count");
        program.record.is_serializable = self.is_serializable && reads > 0;
        let client = if program.record.is_serializable {
            client.serializable()
        } else {
            client.clone()
        };
        let locking = if program.random.chance(5) {
            Locking::Pessimistic
        } else {
            Locking::Optimistic
        };
        let open = match locking {
            Locking::Pessimistic => client.begin_pessimistic().await?,
            Locking::Optimistic => client.begin().await?,
        };
        let id = open.timestamp().0;
        let prepared = program.read_and_append(&open, reads, locking).await;
        self.records().insert(id, program.record);
        let result = match prepared {
            Ok(()) => open.commit().await.map(drop),
            Err(error) => Err(error),
        };
        if !result
            .as_ref()
            .is_err_and(TransactionError::is_undetermined)
        {
            self.records().entry(id).or_default().is_committed = Some(result.is_ok());
        }
        result
    }

    /// Runs a closure that reads and locks some rows, and then returns its own error.
    async fn refuse(
        &self,
        client: TransactionClient,
        program: Program,
    ) -> Result<(), TransactionError> {
        let run = |open: Transaction| {
            let mut program = Program {
                tables: program.tables.clone(),
                has_scans: program.has_scans,
                random: program.random.clone(),
                record: Record {
                    is_committed: Some(false),
                    is_serializable: true,
                    ..Record::default()
                },
            };
            async move {
                let read = program.read_and_lock(&open).await;
                self.records().insert(open.timestamp().0, program.record);
                read.and(Err(TransactionError::abort("the program refuses")))
            }
        };
        match client.pessimistic_transaction(run).await {
            Err(TransactionError::Aborted(_)) => Ok(()),
            result => result,
        }
    }

    /// Reads all tables after the last transaction, and checks the history. The inner error is a violation.
    pub fn audit<'a>(
        &'a self,
        client: &'a TransactionClient,
    ) -> BoxFuture<'a, Result<Result<Verdict, String>, TransactionError>> {
        Box::pin(async move {
            let (snapshot, mut lists) = (client.snapshot().await?, Lists::new());
            for prefix in &self.prefixes {
                for (key, value) in snapshot
                    .scan(Scan::prefix(prefix.clone()))
                    .collect()
                    .await?
                {
                    let Read { key, list, .. } = read(text(&key), Some(value));
                    lists.insert(key, list);
                }
            }
            Ok(
                cycles::check(&self.records(), &lists).and_then(|verdict| match verdict.cycle {
                    Some(_) if self.is_serializable => {
                        Err(format!("T5: no serial order fits {verdict:?}"))
                    }
                    _ => Ok(verdict),
                }),
            )
        })
    }

    fn records(&self) -> MutexGuard<'_, BTreeMap<u64, Record>> {
        self.records.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Program {
    async fn read_and_append(
        &mut self,
        open: &Transaction,
        reads: u32,
        locking: Locking,
    ) -> Result<(), TransactionError> {
        for _ in 0..reads {
            self.read(open, Locking::Optimistic).await?;
        }
        let count = *self.random.pick(&[0, 1, 1, 1, 2, 2]).expect("a count");
        self.record.appends = (0..count).map(|_| self.row()).collect();
        for key in self.record.appends.clone() {
            let before = self.get(open, &key, locking).await?;
            open.put_ref(
                key,
                lists::append(before.as_ref().map(text), open.timestamp().0),
            );
        }
        Ok(())
    }

    async fn read_and_lock(&mut self, open: &Transaction) -> Result<(), TransactionError> {
        for _ in 0..3 {
            if self.random.chance(2) {
                let key = self.row();
                self.get(open, &key, Locking::Pessimistic).await?;
            } else {
                self.read(open, Locking::Pessimistic).await?;
            }
        }
        Ok(())
    }

    /// Gets a row or scans a table.
    async fn read(&mut self, open: &Transaction, locking: Locking) -> Result<(), TransactionError> {
        if self.has_scans && !self.random.chance(4) {
            return self.scan(open, locking).await;
        }
        let key = self.row();
        self.get(open, &key, Locking::Optimistic).await.map(drop)
    }

    async fn get(
        &mut self,
        open: &Transaction,
        key: &str,
        locking: Locking,
    ) -> Result<Option<Bytes>, TransactionError> {
        let value = match locking {
            Locking::Pessimistic => open.get_for_update_ref(key).await?,
            Locking::Optimistic => open.get_ref(key).await?,
        };
        self.record.reads.push(read(key, value.clone()));
        Ok(value)
    }

    /// Scans a table in either direction, and sometimes stops early. A pessimistic scan locks rows on its way.
    async fn scan(&mut self, open: &Transaction, locking: Locking) -> Result<(), TransactionError> {
        let table = self.table();
        let (mut scan, mut rows) = (Scan::prefix(table.clone()), Vec::from_iter(0..ROWS));
        if self.random.chance(3) {
            scan = scan.reverse();
            rows.reverse();
        }
        let mut pairs = open.scan(scan);
        if locking == Locking::Pessimistic && self.random.chance(2) {
            let key = self.row();
            self.get(open, &key, locking).await?;
        }
        let mut next = pairs.next().await?;
        for key in rows.into_iter().map(|row| format!("{table}{row}")) {
            let value = next.take_if(|it| it.0 == key).map(|it| it.1);
            let is_gap = value.is_none();
            self.record.reads.push(Read {
                is_gap,
                ..read(&key, value)
            });
            if is_gap {
                continue;
            }
            if self.random.chance(4) {
                break;
            }
            if locking == Locking::Pessimistic {
                let key = self.row();
                self.get(open, &key, locking).await?;
            }
            next = pairs.next().await?;
        }
        Ok(())
    }

    fn table(&mut self) -> String {
        self.tables[usize::from(self.random.chance(4))].clone()
    }

    fn row(&mut self) -> String {
        format!("{}{}", self.table(), self.random.below(ROWS))
    }
}

fn read(key: &str, value: Option<Bytes>) -> Read {
    let list = value.map(|it| lists::elements(text(&it)).expect("a list"));
    Read {
        key: key.to_owned(),
        list: list.unwrap_or_default(),
        is_gap: false,
    }
}

fn text(bytes: &Bytes) -> &str {
    str::from_utf8(bytes).expect("the workload writes text")
}
