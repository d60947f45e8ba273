//! Sends calls as the store of a Redis connection does, and records their results.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_client::Error;
use tinykv_client::retry::{Access, Failure, Target};
use tinykv_client::wire::Ask;
use tinykv_command::effects::Check;
use tinykv_command::value::PlacementTime;
use tinykv_keys::KeyView;
use tinykv_machine::probe;
use tinykv_proto::store::RawUnitsRequest;
use tinykv_types::call::{Attempts, CALL_LIFETIME_MS, NextStep, Request, Response, Waiter};
use tinykv_types::unit::{Ending, Grants, Unit, UnitResult};

use super::history::Operation;
use super::model::plain_reply;
use super::{Application, scripts};
use crate::client::Asked;

/// One in this many connections breaks while its request is under way.
const BREAK_ONE_IN: u64 = 12;

/// Maximum delay of a request whose connection broke, in milliseconds.
const LATE_MS_MAX: u64 = 2_000;

/// The units of one call, and the way to send them.
#[derive(Default)]
pub(super) struct Pipeline {
    /// The commands of each unit. Several form a transaction.
    pub(super) units: Vec<Vec<String>>,
    /// The key whose state each unit returns.
    pub(super) observed: Option<&'static str>,
    pub(super) watch: Option<Watch>,
    pub(super) grants: Option<Grants>,
    pub(super) spans_regions: bool,
    pub(super) waiter: Option<Waiter>,
}

/// A watched key. If its transaction runs, the command that read it must still give the same reply.
pub(super) struct Watch {
    pub(super) checks: Vec<Check>,
    pub(super) command: String,
    pub(super) reply: String,
}

impl Pipeline {
    /// Returns a pipeline of one command.
    pub(super) fn of(command: String) -> Pipeline {
        Pipeline {
            units: vec![vec![command]],
            ..Pipeline::default()
        }
    }

    fn unit(&self, commands: &[String]) -> Unit {
        let encode = |command: &String| {
            let mut words = Vec::from_iter(command.split(' ').map(str::to_owned));
            if words[0] == "EVALSHA" {
                words[1] = scripts::id(&words[1]).to_string();
            }
            words.into_iter().map(Bytes::from).collect()
        };
        Unit {
            commands: commands.iter().map(encode).collect(),
            is_transaction: commands.len() > 1 || self.watch.is_some(),
            watched: self.watch.iter().flat_map(|it| it.checks.clone()).collect(),
            observed: self.observed.into_iter().map(Bytes::from).collect(),
            ..Unit::default()
        }
    }
}

impl Application {
    /// Makes one call, and returns the results of the units that are known to have run.
    pub(super) async fn call(&self, pipeline: Pipeline) -> Vec<UnitResult> {
        let begin = self.net.now();
        let results = self.send_units(&pipeline).await;
        let count = results.as_ref().map_or(pipeline.units.len(), Vec::len);
        for (index, mut commands) in pipeline.units.into_iter().take(count).enumerate() {
            let result = results.as_ref().map(|it| &it[index]);
            let mut replies =
                result.map(|it| Vec::from_iter(it.replies.iter().map(|it| plain_reply(it))));
            match result.map(|it| &it.ending) {
                Some(Ending::Failed(error)) => panic!("U3: {commands:?} fails with {error}"),
                Some(Ending::WatchFailed) if pipeline.watch.is_some() => {
                    probe::hit("watch_failed");
                    continue;
                }
                Some(_) => {}
                None => probe::hit("unit_undetermined"),
            }
            if let Some((watch, replies)) = pipeline.watch.as_ref().zip(replies.as_mut()) {
                probe::hit("watch_held");
                commands.insert(0, watch.command.clone());
                replies.insert(0, watch.reply.clone());
            }
            let (end, follows) = (self.net.now(), index > 0);
            self.state().history.record(Operation {
                commands,
                replies,
                begin,
                end,
                follows,
            });
        }
        results.unwrap_or_default()
    }

    /// Makes one call without recording it. Returns `None` if its outcome is unknown.
    pub(super) async fn send_units(&self, pipeline: &Pipeline) -> Option<Vec<UnitResult>> {
        Box::pin(self.repeat(self.attempts(pipeline))).await
    }

    pub(super) fn placement_time(&self) -> PlacementTime {
        PlacementTime(self.state().origin_ms + self.net.now().as_millis() as u64)
    }

    fn attempts(&self, pipeline: &Pipeline) -> Attempts {
        let units = pipeline.units.iter().map(|it| pipeline.unit(it)).collect();
        let mut now = self.placement_time();
        // A run is shorter than a call's life. With an old estimate, copies outlive their receipt.
        if self.net.chance(20) && self.state().history.allows_unknown() {
            now.0 = now
                .0
                .saturating_sub(CALL_LIFETIME_MS - self.net.random_below(LATE_MS_MAX / 2));
        }
        let mut attempts = Attempts::new(
            units,
            pipeline.grants.clone(),
            now,
            self.net.random_below(u64::MAX),
        );
        attempts.call.spans_regions = pipeline.spans_regions;
        attempts.call.waiter = pipeline.waiter;
        attempts
    }

    /// Sends copies until the outcome is known. Returns `None` if it never will be.
    async fn repeat(&self, mut attempts: Attempts) -> Option<Vec<UnitResult>> {
        loop {
            let call = &attempts.call;
            let access = if call.may_write() {
                Access::Write
            } else {
                Access::Read
            };
            let response = match self
                .send(&call.home, Request::Call(call.clone()), access)
                .await
            {
                Ok(response) => response,
                Err(error) if error.is_undetermined() || call.is_repeated => {
                    attempts.on_undetermined();
                    self.pause(10).await;
                    continue;
                }
                Err(_) => {
                    probe::hit("unit_refused");
                    self.pause(50).await;
                    return Some(Vec::new());
                }
            };
            match response {
                Response::WrongDeadline(now) => {
                    self.state().origin_ms =
                        now.0.saturating_sub(self.net.now().as_millis() as u64);
                }
                Response::Moved(_) => probe::hit("call_moved"),
                _ => {}
            }
            match attempts.on_response(response) {
                NextStep::Done(results) => return Some(results),
                NextStep::Undetermined => return None,
                NextStep::Send => {}
                NextStep::AddScript(id) => attempts.call.scripts.push(scripts::text(id).into()),
                step @ (NextStep::AddListing(_) | NextStep::AddRecipients(_)) => {
                    panic!("no command needs {step:?}")
                }
            }
        }
    }

    /// Sends a request to a key's leader, by the client's rules for retries.
    pub(super) async fn send(
        &self,
        key: &Bytes,
        request: Request,
        access: Access,
    ) -> Result<Response, Error> {
        let request = RawUnitsRequest {
            request: request.encode(),
            ..RawUnitsRequest::default()
        };
        let attempt = |target| self.send_copy(target, request.clone(), BREAK_ONE_IN);
        let limit = Duration::from_millis(self.pick(&[200, 500, 1_500]));
        let sent = self
            .net
            .retry(access, KeyView::Raw, key.clone(), limit, attempt);
        Ok(Response::decode(&sent.await?.response).expect("what was encoded can be decoded"))
    }

    /// Sends a request once. If the connection breaks, it is executed all the same, perhaps much later.
    pub(super) async fn send_copy<R>(
        &self,
        target: Target,
        request: R,
        break_one_in: u64,
    ) -> Result<R::Response, Failure>
    where
        R: Ask + Into<Asked> + Send + 'static,
    {
        if self.net.is_closing() || !self.net.chance(break_one_in) {
            return self.net.send_once(&target, request).await;
        }
        let (net, delay) = (
            Arc::clone(&self.net),
            self.random_duration(self.pick(&[1, 20, 200, LATE_MS_MAX])),
        );
        let late_until = self.state().late_until.max(net.now() + delay);
        self.state().late_until = late_until;
        self.net.spawn(async move {
            net.sleep(delay).await;
            let _nobody_listens = net.send_once(&target, request).await;
        });
        Err(Failure::Lost {
            cause: "the connection broke".to_owned(),
        })
    }
}
