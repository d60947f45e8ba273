//! A workload that invites write skew and phantoms: transactions get and scan small tables, and append to
//! other rows. New tables replace the old ones, so that rows keep appearing.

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
        mut random: Prng,
    ) -> BoxFuture<'a, Result<(), TransactionError>> {
        Box::pin(async move {
            // T5 also holds beside transactions without the option. Here those read only what they write.
            let reads = *random.pick(&[0, 1, 1, 1, 2, 2]).expect("a count");
            let client = if self.is_serializable && reads > 0 {
                client.serializable()
            } else {
                client.clone()
            };
            let is_pessimistic = random.chance(5);
            let open = if is_pessimistic {
                client.begin_pessimistic().await?
            } else {
                client.begin().await?
            };
            let (id, mut record) = (open.timestamp().0, Record::default());
            let table = |random: &mut Prng| {
                format!(
                    "{}{generation:06}/",
                    self.prefixes[usize::from(random.chance(4))]
                )
            };
            let row = |random: &mut Prng| format!("{}{}", table(random), random.below(ROWS));
            for _ in 0..reads {
                // Write skew needs two gets of each other's rows, so some tables have no scans.
                if generation.is_multiple_of(3) || random.chance(4) {
                    let key = row(&mut random);
                    record.reads.push(read(&key, open.get_ref(&key).await?));
                } else {
                    record
                        .reads
                        .extend(scan(&open, table(&mut random), &mut random).await?);
                }
            }
            record.appends = (0..*random.pick(&[0, 1, 1, 1, 1, 2]).expect("a count"))
                .map(|_| row(&mut random))
                .collect();
            for key in &record.appends {
                let before = if is_pessimistic {
                    open.get_for_update_ref(key).await?
                } else {
                    open.get_ref(key).await?
                };
                open.put_ref(key, lists::append(before.as_ref().map(text), id));
                record.reads.push(read(key, before));
            }
            self.records().insert(id, record);
            let result = open.commit().await;
            if !result
                .as_ref()
                .is_err_and(TransactionError::is_undetermined)
            {
                self.records().entry(id).or_default().is_committed = Some(result.is_ok());
            }
            result.map(drop)
        })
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

/// Scans a table in either direction, and sometimes stops early.
async fn scan(
    open: &Transaction,
    table: String,
    random: &mut Prng,
) -> Result<Vec<Read>, TransactionError> {
    let (mut scan, mut rows) = (Scan::prefix(table.clone()), Vec::from_iter(0..ROWS));
    if random.chance(3) {
        scan = scan.reverse();
        rows.reverse();
    }
    let (mut pairs, mut reads) = (open.scan(scan), Vec::new());
    let mut next = pairs.next().await?;
    for key in rows.into_iter().map(|row| format!("{table}{row}")) {
        let value = next.take_if(|it| it.0 == key).map(|it| it.1);
        let is_gap = value.is_none();
        reads.push(Read {
            is_gap,
            ..read(&key, value)
        });
        if !is_gap {
            if random.chance(4) {
                break;
            }
            next = pairs.next().await?;
        }
    }
    Ok(reads)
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
