//! The clients that only the combined run has. They follow the primary from site to site, and keep
//! their expectations when they move.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::FutureExt;
use tinykv_client::RawClient;
use tinykv_env::Prng;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{imports, locks, values};
use crate::chaos::ctl::Ctl;
use crate::chaos::redis_client::RedisClient;

/// Timeout of one call.
const DEADLINE: Duration = Duration::from_secs(5);

/// The running clients. Dropping this value aborts them.
pub(super) struct Application {
    orders: watch::Sender<Orders>,
    /// Each returns its name, and the number of its acknowledged writes.
    tasks: JoinSet<(&'static str, Result<u64, String>)>,
    scripts: RedisClient,
}

#[derive(Clone)]
struct Orders {
    /// The application's identity at the primary.
    ctl: Ctl,
    is_stopping: bool,
}

/// One program's connection to the primary.
#[derive(Clone)]
pub(super) struct Connection {
    orders: watch::Receiver<Orders>,
    client: Option<RawClient>,
}

impl Application {
    /// Starts the clients. `redis_urls` has the stores of both sites.
    pub(super) fn start(
        ctl: Ctl,
        redis_urls: &[String],
        random: &mut Prng,
    ) -> Result<Application, String> {
        let orders = watch::Sender::new(Orders {
            ctl,
            is_stopping: false,
        });
        let connect = || Connection {
            orders: orders.subscribe(),
            client: None,
        };
        let mut tasks = JoinSet::new();
        tasks.spawn(values::run(connect(), random.fork()).map(|it| ("values", it)));
        tasks.spawn(locks::run(connect(), random.fork()).map(|it| ("fenced_writes", it)));
        tasks.spawn(imports::run(connect(), random.fork()).map(|it| ("imports", it)));
        Ok(Application {
            orders,
            tasks,
            scripts: RedisClient::start(include_str!("window.py"), redis_urls)?,
        })
    }

    /// Sends the clients to a new primary.
    pub(super) fn move_to(&self, ctl: Ctl) {
        self.orders.send_modify(|it| it.ctl = ctl);
    }

    /// Returns the error of a client that has ended.
    pub(super) fn check(&mut self) -> Result<(), String> {
        match self.tasks.try_join_next() {
            Some(ended) => Err(format!("a client has failed: {ended:?}")),
            None => Ok(()),
        }
    }

    /// Stops the clients, and returns the numbers of their acknowledged writes.
    pub(super) async fn stop(self) -> Result<BTreeMap<&'static str, u64>, String> {
        self.orders.send_modify(|it| it.is_stopping = true);
        let mut counts = BTreeMap::from([("scripts", self.scripts.stop().await?)]);
        for (name, count) in self.tasks.join_all().await {
            counts.insert(name, count?);
        }
        Ok(counts)
    }
}

impl Connection {
    /// Returns a client of the current primary, or `None` once the application stops.
    pub(super) fn client(&mut self) -> Option<&RawClient> {
        let orders = self.orders.borrow_and_update();
        if orders.has_changed() || self.client.is_none() {
            let client = || orders.ctl.placements.raw_client(DEADLINE);
            self.client = (!orders.is_stopping).then(client);
        }
        self.client.as_ref()
    }

    /// Returns the tool for the current primary.
    pub(super) fn ctl(&self) -> Ctl {
        self.orders.borrow().ctl.clone()
    }

    /// Waits for `time`, or until the application stops. Returns whether it stops.
    pub(super) async fn pause(&self, time: Duration) -> bool {
        let mut orders = self.orders.clone();
        let stopping = orders.wait_for(|it| it.is_stopping);
        timeout(time, stopping).await.is_ok()
    }
}

/// Returns random letters, which hardly compress.
pub(super) fn random_text(random: &mut Prng, len: usize) -> Vec<u8> {
    let mut text = vec![0; len];
    random.fill(&mut text);
    for byte in &mut text {
        // This keeps the bit of the case.
        *byte = b'A' + (*byte & 0x20) + *byte % 26;
    }
    text
}
