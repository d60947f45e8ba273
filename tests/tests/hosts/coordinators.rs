//! One table of faults against both coordinators of raw locks: that of the client's batches, and that of
//! Redis's transactions.
//!
//! A transaction increments a counter in one region and writes a large value in another. The first store
//! leads the counter's region, so it has the record and coordinates. The third store leads the value's
//! region, and sends slowly. The transaction therefore stays in its prepare phase until the test has
//! injected the fault and healed the link.

use bytes::Bytes;
use tinykv_client::{Expect, Options, RawClient, WriteBatch};
use tinykv_harness::resp::command;

use super::*;

/// The size of the value, and the rate at which it is replicated. That would take 24 s.
const VALUE_BYTES: usize = 3_000_000;
const MBIT_PER_S: u64 = 2;

/// The words of a Redis command that changes nothing. They extend the time limit of the transaction's first
/// attempt from 3.5 to 11.5 s. Otherwise that limit, and not a new leader, would roll the attempt back.
const PADDING_WORDS: usize = 80_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Coordinator {
    Batches,
    Redis,
}

/// What happens while the transaction is being prepared.
#[derive(Clone, Copy, Debug)]
enum Fault {
    None,
    /// The record's region gets another leader just before the commit.
    RecordLeaderMoves,
    /// That leader also rolls the transaction back.
    NewLeaderRollsBack,
    RecordRegionSplits,
    ParticipantDies,
    CoordinatorDies,
}

const FAULTS: [Fault; 6] = [
    Fault::None,
    Fault::RecordLeaderMoves,
    Fault::NewLeaderRollsBack,
    Fault::RecordRegionSplits,
    Fault::ParticipantDies,
    Fault::CoordinatorDies,
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Applied,
    Undetermined,
}

/// One transaction, on keys of its own.
struct Transaction {
    counter: String,
    key: String,
    value: Bytes,
}

#[test]
fn a_batch_is_applied_once_despite_a_fault_before_its_commit() {
    run_table(Coordinator::Batches);
}

#[test]
fn a_redis_transaction_is_applied_once_despite_a_fault_before_its_commit() {
    run_table(Coordinator::Redis);
}

fn run_table(coordinator: Coordinator) {
    on_hosts(1, |cluster, network| {
        cluster.ctl_ok(&["region", "split", "key", "--wait"]);
        for (row, fault) in FAULTS.into_iter().enumerate() {
            println!("fault: {fault:?}");
            let transaction = Transaction {
                counter: format!("counter{row}"),
                key: format!("key{row}"),
                value: random_value(VALUE_BYTES).into(),
            };
            let outcome = transaction.run_with_fault(coordinator, fault, cluster, network);
            // Only a batch that loses its connection may be in doubt (K2). Redis's transactions leave a
            // receipt, so the store of their connection finds out.
            let may_be_in_doubt =
                coordinator == Coordinator::Batches && matches!(fault, Fault::CoordinatorDies);
            assert!(outcome == Outcome::Applied || may_be_in_doubt);
            cluster.start_all().expect("started");
            transaction.assert_atomic(cluster, outcome);
        }
    });
}

impl Transaction {
    fn run_with_fault(
        &self,
        coordinator: Coordinator,
        fault: Fault,
        cluster: &mut Cluster,
        network: &mut Network,
    ) -> Outcome {
        cluster.poll_until(&["put", &self.counter, "0"], |_| true);
        lead(cluster, &self.counter, 0);
        lead(cluster, &self.key, 2);
        network.limit_upload(Host::Own(Node::Store(2)), MBIT_PER_S);
        let placements = cluster.placements();
        // No fault hits the second store.
        let connection = connect(cluster, 1);
        std::thread::scope(|scope| {
            let call = scope.spawn(|| match coordinator {
                Coordinator::Batches => self.send_batch(&placements),
                Coordinator::Redis => self.send_multi(connection),
            });
            // The keys are locked in ascending order, and the prepare phase follows at once.
            until(cluster, || is_locked(cluster, &self.key));
            assert!(!call.is_finished(), "the slow link holds the transaction");
            self.inject(fault, cluster);
            network.heal();
            call.join().expect("the call is not refused")
        })
    }

    fn inject(&self, fault: Fault, cluster: &mut Cluster) {
        match fault {
            Fault::None => {}
            Fault::RecordLeaderMoves => lead(cluster, &self.counter, 1),
            Fault::NewLeaderRollsBack => {
                lead(cluster, &self.counter, 1);
                // The counter was locked, so only a rollback makes its old value readable.
                until(cluster, || {
                    try_get(cluster, &self.counter).is_ok_and(|it| it == Some("0".into()))
                });
            }
            Fault::RecordRegionSplits => {
                cluster.ctl_ok(&["region", "split", &self.counter, "--wait"]);
            }
            Fault::ParticipantDies => cluster.kill(Node::Store(2)).expect("killed"),
            Fault::CoordinatorDies => cluster.kill(Node::Store(0)).expect("killed"),
        }
    }

    /// Sends the transaction as a batch. A second application would fail its condition.
    fn send_batch(&self, placements: &[String]) -> Outcome {
        let expected = Expect::new().value(self.counter.clone(), "0");
        let batch = WriteBatch::new()
            .put(self.counter.clone(), "1")
            .put(self.key.clone(), self.value.clone());
        within_limit(async {
            let client = tinykv_harness::load::client(placements, PATIENCE).await?;
            match client.write_if(expected, batch).await {
                Ok(true) => Ok(Outcome::Applied),
                Err(error) if error.is_undetermined() => Ok(Outcome::Undetermined),
                other => Err(format!("the batch ends with {other:?}")),
            }
        })
    }

    fn send_multi(&self, mut connection: Connection) -> Outcome {
        connection.call(&["MULTI"]).expect("an answer");
        connection.call(&["INCR", &self.counter]).expect("queued");
        let set = command(&[b"SET", self.key.as_bytes(), &self.value]);
        connection.send(&set).expect("sent");
        connection.read().expect("queued");
        let mut padding = vec!["SREM", "absent"];
        padding.resize(PADDING_WORDS, "member");
        connection.call(&padding).expect("queued");
        assert_eq!(
            connection.call(&["EXEC"]).expect("an answer"),
            Answer::Array(vec![Answer::Integer(1), Answer::ok(), Answer::Integer(0)])
        );
        Outcome::Applied
    }

    /// Checks that both keys are released, and were written once or, after a doubt, not at all.
    fn assert_atomic(&self, cluster: &Cluster, outcome: Outcome) {
        let [counter, value] = [&self.counter, &self.key].map(|key| {
            within_limit(async {
                let client = tinykv_harness::load::client(&cluster.placements(), PATIENCE).await?;
                client.get(key.clone()).await.map_err(|it| it.to_string())
            })
        });
        if outcome == Outcome::Undetermined && value.is_none() {
            assert_eq!(counter, Some("0".into()));
        } else {
            assert_eq!(counter, Some("1".into()));
            assert!(value.as_ref() == Some(&self.value));
        }
    }
}

fn is_locked(cluster: &Cluster, key: &str) -> bool {
    try_get(cluster, key).is_err_and(|error| error.contains("has locked the key"))
}

/// Reads a key, but waits only briefly for a lock.
fn try_get(cluster: &Cluster, key: &str) -> Result<Option<Bytes>, String> {
    let deadline = Duration::from_millis(500);
    within_limit(async {
        let client = RawClient::new(&cluster.placements(), Options { deadline });
        let found = client.get(key.to_owned()).await;
        Ok(found.map_err(|error| error.to_string()))
    })
}
