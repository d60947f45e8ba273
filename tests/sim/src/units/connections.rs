//! Clients of the stores' Redis ports, and a Rust program that calls `get_many`.
//!
//! The stores serve them with the production code of a connection. All requests of a connection must
//! take their places in the history in the order of their sending (U7), each at one instant (U1). An `EXEC`
//! must not follow a write to its watched key (U8).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tinykv_client::RawClient;
use tinykv_client::simulation::raw_client;
use tinykv_machine::probe;

use super::history::Operation;
use super::model::NIL;
use super::raw_host::RawHost;
use super::requests::{Request, STRINGS};
use super::socket::{Reply, Socket};
use super::{Application, Scenario};
use crate::transactions::text;

/// Number of pipelines after which a client moves to another store.
const PIPELINES_PER_CONNECTION: usize = 6;

/// The time that a request or a reply travels, so that no operation begins and ends at one instant.
const LATENCY: Duration = Duration::from_micros(50);

/// Time limit of one call of `get_many`.
const GET_MANY_TIME_MAX: Duration = Duration::from_secs(2);

/// Number of consecutive reads that race with one write.
const READS_PER_RACE: usize = 4;

/// The operations of one pipeline, sorted by what is known about their order.
#[derive(Default)]
struct Outcomes {
    /// The operations that take effect in this order. Of those without replies, a prefix does.
    ordered: Vec<Operation>,
    /// The writes that may take effect at any time, or never.
    unordered: Vec<Operation>,
    /// Whether a request has failed. Later ones of its region may then fail unsent, so a crash need not
    /// leave a prefix of the rest.
    has_failure: bool,
}

impl Application {
    /// Runs all clients until the faults are healed, and then reads their keys.
    pub(super) async fn run_connections(&self) {
        let host = Arc::new(RawHost::new(Arc::clone(&self.net), None));
        let client = raw_client(host, self.net.random_below(u64::MAX), GET_MANY_TIME_MAX);
        let visits = Box::pin(self.visit_stores());
        let reads = Box::pin(self.get_many_repeatedly(&client));
        if self.scenario == Scenario::LoneCommands {
            futures::join!(visits, reads);
        } else {
            futures::join!(
                futures::future::join_all([(); 3].map(|()| self.send_pipelines())),
                Box::pin(self.watch_slowly()),
                visits,
                Box::pin(self.race_with_writes(&client)),
                reads
            );
        }
        self.await_late_copies().await;
        let read_all = format!("MGET {}", STRINGS.join(" "));
        while self.reply(read_all.clone()).await.is_none() {}
    }

    async fn send_pipelines(&self) {
        while !self.net.is_closing() {
            let mut socket = Socket::connect(&self.net).await;
            for _ in 0..PIPELINES_PER_CONNECTION {
                self.pause(100).await;
                if self.net.is_closing() || !self.converse(&mut socket).await {
                    break;
                }
            }
        }
    }

    /// Sends random requests, sometimes in two round trips. Returns whether the connection is still open.
    async fn converse(&self, socket: &mut Socket) -> bool {
        let requests = self.requests();
        let (first, rest) = requests.split_at(self.random_cut(&requests));
        let mut is_open = self.exchange(socket, first).await;
        if is_open && !rest.is_empty() {
            self.pause(30).await;
            is_open = self.exchange(socket, rest).await;
        }
        is_open
    }

    /// Holds each watch for so long that its store may compact the key's records, restart or lose the lead.
    async fn watch_slowly(&self) {
        while !self.net.is_closing() {
            let mut socket = Socket::connect(&self.net).await;
            let (beginning, transaction) = self.slow_watch();
            let is_open = self.exchange(&mut socket, &beginning).await;
            self.pause(1_200).await;
            if is_open {
                self.exchange(&mut socket, &[transaction]).await;
            }
        }
    }

    /// Sends single commands on new connections without waiting for earlier ones. They keep writing while
    /// a machine is stopped, and leave reads for it to find afterwards.
    async fn visit_stores(&self) {
        let visit = async || {
            let mut socket = Socket::connect(&self.net).await;
            self.exchange(&mut socket, &[self.single_request()]).await;
        };
        let mut visits = FuturesUnordered::new();
        while !self.net.is_closing() {
            visits.push(visit());
            let progress = async {
                while visits.next().await.is_some() {}
                std::future::pending::<()>().await;
            };
            tokio::select! {
                biased;
                () = self.pause(100) => {}
                () = progress => {}
            }
        }
        while visits.next().await.is_some() {}
    }

    /// Reads keys over and over while an `MSET` writes them, since it is half done only briefly.
    async fn race_with_writes(&self, client: &RawClient) {
        while !self.net.is_closing() {
            let mut writer = Socket::connect(&self.net).await;
            let mut reader = Socket::connect(&self.net).await;
            let (keys, write) = self.some_set_many();
            let read = [Request::Command(format!("MGET {}", keys.join(" ")))];
            let write = [write];
            let reads = async {
                for _ in 0..READS_PER_RACE {
                    self.get_many(client, &keys).await;
                }
            };
            let commands = async {
                for _ in 0..READS_PER_RACE {
                    self.exchange(&mut reader, &read).await;
                }
            };
            futures::join!(self.exchange(&mut writer, &write), reads, commands);
            self.pause(200).await;
        }
    }

    async fn get_many_repeatedly(&self, client: &RawClient) {
        while !self.net.is_closing() {
            self.pause(60).await;
            self.get_many(client, &self.some_strings()).await;
        }
    }

    async fn get_many(&self, client: &RawClient, keys: &[&'static str]) {
        let begin = self.net.now();
        self.net.sleep(LATENCY).await;
        let names = keys.iter().copied().map(Bytes::from);
        let Ok(pairs) = client.get_many(Vec::from_iter(names)).await else {
            return;
        };
        let value = |key: &&str| {
            let pair = pairs.iter().find(|(it, _)| it == key);
            pair.map_or(NIL.to_owned(), |(_, value)| text(value))
        };
        let values = Vec::from_iter(keys.iter().map(value));
        probe::hit("get_many_checked");
        self.state().history.record(Operation {
            commands: vec![format!("MGET {}", keys.join(" "))],
            replies: Some(vec![values.join(" ")]),
            begin,
            end: self.net.now(),
            follows: false,
        });
    }

    /// Sends requests as one pipeline, and records them. Returns whether the connection is still open.
    async fn exchange(&self, socket: &mut Socket, requests: &[Request]) -> bool {
        let begin = self.net.now();
        self.net.sleep(LATENCY).await;
        if socket.is_closed() {
            return false;
        }
        // The second part arrives while the store works on the first.
        let (first, rest) = requests.split_at(self.random_cut(requests));
        socket.send(first);
        if !rest.is_empty() {
            self.pause(5).await;
            socket.send(rest);
        }
        let (mut outcomes, mut is_open) = (Outcomes::default(), true);
        for request in requests {
            let reply = socket.receive(request).await;
            is_open = reply.is_some();
            outcomes.add(request, reply, begin, self.net.now() + LATENCY);
        }
        if !is_open {
            probe::hit("connection_lost_its_store");
        }
        let history = &mut self.state().history;
        for (index, operation) in outcomes.ordered.into_iter().enumerate() {
            let follows = index > 0;
            history.record(Operation {
                follows,
                ..operation
            });
        }
        for operation in outcomes.unordered {
            history.record(operation);
        }
        is_open
    }

    /// Returns a length for the first of two parts, which is often the whole.
    fn random_cut(&self, requests: &[Request]) -> usize {
        let count = requests.len() as u64;
        count.min(1 + self.net.random_below(2 * count)) as usize
    }
}

impl Outcomes {
    /// Adds a request. Its reply is `None` if the store has ended first.
    fn add(&mut self, request: &Request, reply: Option<Reply>, begin: Duration, end: Duration) {
        let operation = |replies| Operation {
            commands: request.model_commands(),
            replies,
            begin,
            end,
            follows: false,
        };
        match reply {
            Some(Reply::Values(values)) => {
                if request.may_abort() {
                    probe::hit("connection_watch_held");
                }
                self.ordered
                    .push(operation(Some(request.model_replies(values))));
            }
            Some(Reply::Aborted) => {
                assert!(request.may_abort(), "U8: {request:?} is aborted");
                probe::hit("connection_watch_failed");
            }
            Some(Reply::Error(error)) => {
                self.has_failure = true;
                if error.starts_with("UNDETERMINED") && request.writes() {
                    self.unordered.push(operation(None));
                }
            }
            None if !request.writes() => {}
            None if self.has_failure || request.may_abort() => self.unordered.push(operation(None)),
            None => self.ordered.push(operation(None)),
        }
    }
}
