//! The clients that send units.

use std::time::Duration;

use bytes::Bytes;
use tinykv_client::retry::Access;
use tinykv_machine::probe;
use tinykv_types::call::{Request, Response, Wait, Waiter, WaiterId};
use tinykv_types::unit::{Ending, Grants};

use super::calls::{Pipeline, Watch};
use super::commands::{KEYS, SECRET, SHARED_KEYS, SIGNALS, read};
use super::model::plain_reply;
use super::{Application, Scenario};

impl Application {
    /// Makes random calls until the faults are healed.
    pub(super) async fn work(&self) {
        while !self.net.is_closing() {
            self.pause(60).await;
            match self.net.random_below(30) {
                _ if self.scenario == Scenario::PageRaces => Box::pin(self.race_pages()).await,
                0..3 => self.watch_and_execute().await,
                3 => {
                    let command = self.pick(&[
                        "BLPOP queue active 0.1",
                        "BLMOVE queue active LEFT RIGHT 0.1",
                    ]);
                    let until = self.net.now() + Duration::from_millis(100);
                    self.block(command, || self.net.now() >= until).await;
                }
                4 => self.exceed_grants().await,
                5..7 if self.state().history.allows_unknown() => {
                    Box::pin(self.race_raw_write()).await
                }
                7..10 => Box::pin(self.race_expiry()).await,
                _ => drop(self.call(self.pipeline()).await),
            }
        }
    }

    /// Pushes elements only to an empty list, so that no later push wakes a waiter that missed one (U4).
    pub(super) async fn send_signals(&self) {
        let mut is_last = false;
        while !is_last {
            is_last = self.net.is_closing();
            let push = format!("RPUSH {SIGNALS} {} {}", self.value(), self.value());
            is_last &= self.reply(push).await.is_some();
            self.pause(600).await;
            while self
                .reply(read(SIGNALS))
                .await
                .is_none_or(|it| !it.is_empty())
            {
                self.pause(300).await;
            }
        }
        self.state().are_signals_over = true;
    }

    pub(super) async fn await_signals(&self) {
        let is_over = || self.state().are_signals_over;
        while !is_over() {
            self.block(&format!("BLPOP {SIGNALS} 0"), is_over).await;
        }
    }

    /// Reads each key alone, and then all in one unit that also writes.
    pub(super) async fn audit(&self) {
        for key in KEYS {
            while self.reply(read(key)).await.is_none() {}
        }
        let commands = [&KEYS.map(read)[..], &["INCR count".to_owned()]].concat();
        let pipeline = || Pipeline {
            units: vec![commands.clone()],
            ..Pipeline::default()
        };
        while self.call(pipeline()).await.is_empty() {}
    }

    fn pipeline(&self) -> Pipeline {
        let count = || {
            if self.net.chance(6) {
                2 + self.net.random_below(2)
            } else {
                1
            }
        };
        let unit = |_| (0..count()).map(|_| self.command()).collect();
        let units = Vec::from_iter((0..count()).map(unit));
        Pipeline {
            spans_regions: self.net.chance(if units.len() > 1 { 2 } else { 6 }),
            grants: self.net.chance(8).then(grants),
            units,
            ..Pipeline::default()
        }
    }

    pub(super) async fn reply(&self, command: String) -> Option<String> {
        let result = self.call(Pipeline::of(command)).await.pop()?;
        Some(plain_reply(&result.replies[0]))
    }

    async fn watch_and_execute(&self) {
        let key = self.pick(&["count", "fields", "fields", "lease", "queue"]);
        let pipeline = Pipeline {
            observed: Some(key),
            ..Pipeline::of(read(key))
        };
        let Some(result) = self.call(pipeline).await.pop() else {
            return;
        };
        if key == "fields" && self.net.chance(2) {
            drop(self.reply(self.set_all_fields()).await)
        } else {
            self.pause(60).await
        }
        let watch = Some(Watch {
            checks: result.observed,
            command: read(key),
            reply: plain_reply(&result.replies[0]),
        });
        self.call(Pipeline {
            watch,
            ..Pipeline::of(self.command())
        })
        .await;
    }

    /// Repeats a blocking command whenever its wait ends, until it finds an element or `is_over`.
    async fn block(&self, command: &str, is_over: impl Fn() -> bool) {
        let since = self.placement_time();
        let waiter = Some(Waiter {
            id: WaiterId(self.net.now().as_nanos() as u64),
            left_ms: None,
        });
        let attempt = || Pipeline {
            waiter,
            ..Pipeline::of(command.to_owned())
        };
        while let Some(result) = self.call(attempt()).await.pop()
            && let Ending::Blocked(blocked) = result.ending
        {
            let wait = Wait {
                keys: blocked.keys,
                is_exclusive: blocked.is_exclusive,
                since,
                waiter,
            };
            loop {
                self.pause(40).await;
                if is_over() {
                    return;
                }
                let sent = self.send(&wait.keys[0].key, Request::Wait(wait.clone()), Access::Read);
                if let Ok(Response::Woken(true)) = Box::pin(sent).await {
                    probe::hit("waiter_woken");
                    break;
                }
            }
        }
    }

    /// Runs a script that reads or writes an undeclared key without the grant for it (U6).
    async fn exceed_grants(&self) {
        let command = if self.net.chance(2) {
            format!("EVALSHA deny 1 queue GET {SECRET}")
        } else {
            format!("EVALSHA deny 1 queue RPUSH {SIGNALS} {}", self.value())
        };
        let pipeline = Pipeline {
            grants: Some(grants()),
            ..Pipeline::of(command.clone())
        };
        if let Some(result) = self.call(pipeline).await.pop() {
            let reply = plain_reply(&result.replies[0]);
            assert!(reply == "denied", "U6: {command} is answered by {reply}");
            probe::hit("undeclared_key_denied");
        }
    }
}

fn grants() -> Grants {
    let writable = Vec::from_iter(SHARED_KEYS.iter().copied().map(Bytes::from));
    Grants {
        user: "worker".to_owned(),
        readable: [&writable[..], &[SIGNALS.into()]].concat(),
        writable,
    }
}
