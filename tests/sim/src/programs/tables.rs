//! Runs the [`Tables`] in processes that die at random.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tinykv_client::{TransactionError, simulation};
use tinykv_env::Prng;
use tinykv_isolation::tables::Tables;
use tinykv_machine::probe;

use crate::transactions::{ClientHost, Net};

const PROCESSES: usize = 4;
const DEATH_ONE_IN: u64 = 300;
const CALL_TIME_MAX: Duration = Duration::from_secs(1);
/// The time for which a table is used.
const GENERATION_MS: u64 = 150;

pub(super) async fn run(net: Arc<Net>, ends: [String; 2], is_serializable: bool) {
    let tables = Tables::new(ends.map(|it| it + "+table"), is_serializable);
    let start = |death_one_in| {
        let host =
            Arc::new(ClientHost::new(Arc::clone(&net), Arc::default()).dying_once_in(death_one_in));
        (
            simulation::transaction_client(host.clone(), net.random_below(u64::MAX), CALL_TIME_MAX),
            host,
        )
    };
    let process = |_| async {
        let (mut client, mut host) = start(DEATH_ONE_IN);
        while !net.is_closing() {
            let (generation, random) = (
                net.now().as_millis() as u64 / GENERATION_MS,
                Prng::new(net.random_below(u64::MAX)),
            );
            tokio::select! {
                biased;
                () = host.died() => (client, host) = start(DEATH_ONE_IN),
                result = tables.transact(&client, generation, random) => {
                    net.count(result.is_ok());
                    if let Err(TransactionError::ReadConflict { .. }) = result {
                        probe::hit("validation_failed");
                    }
                }
            }
            net.sleep(Duration::from_millis(net.random_below(30))).await;
        }
    };
    join_all((0..PROCESSES).map(process)).await;
    let verdict = loop {
        match tables.audit(&start(0).0).await {
            Ok(checked) => break checked.unwrap_or_else(|violation| panic!("{violation}")),
            Err(_) => net.sleep(Duration::from_millis(50)).await,
        }
    };
    if verdict.has_write_skew {
        probe::hit("cycle_of_write_skew");
    }
    if verdict.has_phantom {
        probe::hit("cycle_of_phantoms");
    }
}
