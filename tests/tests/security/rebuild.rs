//! Rebuilds placement with authentication enabled (M13, M14).

use std::assert_matches;
use std::cell::Cell;
use std::fs;

use serde_json::Value;
use tinykv_client::{Scan, TransactionClient, TransactionError, TransactionOptions};
use tinykv_harness::Node;
use tinykv_harness::load::Load;
use tokio::time::timeout;

use super::{PATIENCE, Secured};

const ACCOUNTS: u64 = 6;

/// Commands whose output a rebuild must not change.
const UNCHANGED: [&str; 5] = [
    "export --prefix a/",
    "user list",
    "role list",
    "auth status",
    "config show",
];

#[tokio::test]
async fn all_of_placement_is_rebuilt_from_the_stores_under_load() {
    let mut secured = start(3, 4).await;
    secured.until_split("bank/3").await;
    let (raw, bank) = (
        secured.client(secured.certificate("admin")),
        secured.bank().await,
    );
    for number in 0..50 {
        let put = async || raw.put(format!("a/{number}"), "value").await.is_ok();
        secured.until("a put", put).await;
    }
    let before = secured.outputs().await;
    let (load, transfers) = (Load::start(&raw, 1, 100, false, 0), Cell::new(0));
    let teller = async {
        for round in 0..=u64::MAX {
            let is_done = transfer(&bank, round).await.is_ok();
            transfers.set(transfers.get() + u64::from(is_done));
        }
    };
    let operator = async {
        secured
            .until("transfers", async || transfers.get() > ACCOUNTS)
            .await;
        let earlier = bank.now().await.expect("a timestamp");
        secured.lose_members(3);
        secured.rebuild(Node::Store(0)).await;
        secured.start_members().await;
        assert!(bank.now().await.expect("a timestamp") > earlier);
        let (writes, count) = (*load.acknowledged().borrow(), transfers.get());
        secured
            .until("more transfers", async || {
                transfers.get() > count + ACCOUNTS
            })
            .await;
        load.wait_for_writes(writes + 10, PATIENCE)
            .await
            .expect("more writes");
    };
    tokio::select! {
        () = Box::pin(teller) => unreachable!("the teller never stops"),
        () = Box::pin(operator) => {}
    }

    load.stop()
        .await
        .verify(&raw)
        .await
        .expect("no write is lost");
    assert_eq!(secured.outputs().await, before);
    let accounts = bank
        .snapshot()
        .await
        .expect("a snapshot")
        .scan(Scan::prefix("bank/"));
    let balances = accounts.collect().await.expect("the accounts");
    assert_eq!(balances.len() as u64, ACCOUNTS);
    assert_eq!(balances.iter().map(|it| amount(&it.1)).sum::<i64>(), 0);
    let reader = secured.client(secured.password("reader"));
    assert_eq!(
        reader.get("a/1").await.expect("granted"),
        Some("value".into())
    );
    reader.put("a/1", "other").await.expect_err("not granted");
    secured.until_split("b").await;
    secured
        .until("a move", async || secured.move_a_peer().await)
        .await;
}

#[tokio::test]
async fn a_survivor_supplies_the_state_and_old_members_are_refused() {
    let mut secured = start(3, 1).await;
    let early = format!(
        "member rebuild --name placement-1 --data-dir new --from {}",
        secured.cluster.stores()[0]
    );
    secured.until_refused(&early, "placement is working").await;

    // Only the members have this change.
    secured.cluster.kill(Node::Store(0)).expect("killed");
    secured.done("config set hot_limit 9").await;
    let transfer = async || {
        secured
            .ctl("member leader transfer placement-3")
            .await
            .status
            .success()
    };
    secured.until("the survivor leads", transfer).await;
    let settings = secured.done("config show").await;
    secured.lose_members(2);
    secured.cluster.start(Node::Store(0)).expect("started");
    assert_eq!(
        secured.rebuild(Node::Placement(2)).await["source"],
        "member placement-3"
    );
    secured.until_superseded(Node::Placement(2)).await;

    // A majority of the old group returns.
    let old = [Node::Placement(1), Node::Placement(2)];
    fs::rename(secured.file("lost-1"), secured.cluster.data_dir(old[0])).expect("moved");
    for node in old {
        secured.cluster.start(node).expect("started");
    }
    for node in old {
        secured.until_superseded(node).await;
        fs::remove_dir_all(secured.cluster.data_dir(node)).expect("removed");
    }
    secured.start_members().await;
    assert_eq!(secured.done("config show").await, settings);
    secured.done("put a/1 value").await;
}

async fn start(members: usize, stores: usize) -> Secured {
    let secured = Secured::without_users(members, stores).await;
    for line in [
        "config set merge_limit 0",
        "user add admin admin --cluster",
        "user add reader read --prefix a/ --password",
        "role add auditors read --prefix bank/",
        "auth enable",
    ] {
        secured.done(line).await;
    }
    secured
}

impl Secured {
    async fn json(&self, line: &str) -> Value {
        serde_json::from_slice(&self.ctl(line).await.stdout).unwrap_or_default()
    }

    async fn outputs(&self) -> Vec<String> {
        futures::future::join_all(UNCHANGED.map(|line| self.done(line))).await
    }

    async fn bank(&self) -> TransactionClient {
        let options = TransactionOptions::default()
            .deadline(PATIENCE)
            .credentials(self.certificate("admin"));
        TransactionClient::connect(&self.cluster.placements(), options)
            .await
            .expect("a client")
    }

    fn lose_members(&mut self, count: usize) {
        for number in 0..count {
            let node = Node::Placement(number);
            self.cluster.kill(node).expect("killed");
            fs::rename(
                self.cluster.data_dir(node),
                self.file(&format!("lost-{number}")),
            )
            .expect("moved");
        }
    }

    /// Rebuilds the first member's directory, and returns the executed plan.
    async fn rebuild(&self, from: Node) -> Value {
        let from = self.cluster.address(from);
        let line = format!("member rebuild --from {from} --name placement-1 --data-dir");
        self.until_refused(&format!("{line} placement-1"), "nothing was changed")
            .await;
        self.refused(&format!("{line} lost-0 --yes"), "belongs to a member")
            .await;
        let plan = self.done(&format!("{line} placement-1 --yes")).await;
        let logs = || {
            (1..=self.cluster.stores().len()).map(|it| self.file(&format!("store-{it}/audit.log")))
        };
        let has_line =
            |log| std::fs::read_to_string(log).is_ok_and(|it| it.contains("rebuild placement"));
        self.until("an audit line", async || logs().any(has_line))
            .await;
        serde_json::from_str(&plan).expect("JSON")
    }

    /// Starts all members with their first command lines, and waits until they vote.
    async fn start_members(&mut self) {
        self.cluster.start_all().expect("they start");
        self.until("three voters", async || {
            self.json("member list")
                .await
                .to_string()
                .matches("voting")
                .count()
                == 3
        })
        .await;
        self.until_healthy().await;
    }

    async fn until_refused(&self, line: &str, sentence: &str) {
        let is_refused =
            async || String::from_utf8_lossy(&self.ctl(line).await.stderr).contains(sentence);
        self.until(sentence, is_refused).await;
    }

    async fn until_superseded(&mut self, node: Node) {
        let exit = timeout(PATIENCE, self.cluster.wait_for_exit(node)).await;
        assert_matches!(exit, Ok(Ok(status)) if status.code() == Some(3),
            "{}",
            self.cluster.logs());
    }

    /// Splits at `key`. Placement refuses that while its own operators change the region.
    async fn until_split(&self, key: &str) {
        self.until("a split", async || {
            self.ctl(&format!("region split {key} --wait")).await;
            self.json(&format!("region find {key}")).await["start_key"] == key
        })
        .await;
    }

    /// Tries to move a peer of the region at `b` to the store that has none.
    async fn move_a_peer(&self) -> bool {
        let ids = |list: &Value, field: &str| -> Vec<u64> {
            list.as_array()
                .into_iter()
                .flatten()
                .filter_map(|it| it[field].as_u64())
                .collect()
        };
        let region = self.json("region find b").await;
        let (holders, stores) = (
            ids(&region["peers"], "store_id"),
            ids(&self.json("store list").await, "id"),
        );
        let Some((from, to)) = holders
            .first()
            .zip(stores.iter().find(|it| !holders.contains(it)))
        else {
            return false;
        };
        let line = format!(
            "region move {} --from {from} --to {to} --wait",
            region["id"]
        );
        self.ctl(&line).await.status.success()
    }
}

/// Moves money between the two regions of the bank. All balances begin at 0.
async fn transfer(bank: &TransactionClient, round: u64) -> Result<(), TransactionError> {
    let transaction = bank.begin().await?;
    for (account, sign) in [(round, -1), (round + ACCOUNTS / 2, 1)] {
        let key = format!("bank/{}", account % ACCOUNTS);
        let balance = transaction
            .get(key.clone())
            .await?
            .map_or(0, |it| amount(&it));
        transaction.put(key, (balance + sign * round.cast_signed()).to_string());
    }
    transaction.commit().await.map(drop)
}

fn amount(value: &[u8]) -> i64 {
    String::from_utf8_lossy(value).parse().expect("a number")
}
