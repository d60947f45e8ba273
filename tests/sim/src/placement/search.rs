//! Runs the shipped [`Discovery`] of a member with an empty directory, over the simulated network.

use std::collections::BTreeMap;
use std::time::Duration;

use tinykv_placement::core::{Answer, Decision, Discovery, JoinAttempt};
use tinykv_proto::pdpb::{self, GetMembersRequest, GetMembersResponse};
use tinykv_proto::placement::JoinResponse;
use tinykv_replica::StoreId;
use tonic::Status;

use super::super::envelope::FOREIGN_CLUSTER;
use super::super::event::{Caller, Context, PlacementCall};
use super::{Question, Reply};

/// The time after which a round ends without its missing answers.
const ROUND_TIME_MAX: Duration = Duration::from_millis(500);

/// The process at a member's URL.
#[derive(Clone, Debug)]
pub(crate) enum Listener {
    Own(StoreId),
    /// The only member of another cluster, which has this name too.
    Foreign(String),
}

/// The end of a search.
#[derive(Debug)]
pub(crate) enum Finding {
    Founds,
    Joins(JoinResponse),
    /// The member has asked another cluster to add it.
    JoinsAnotherCluster,
    Refused,
}

/// The search of one process.
pub(crate) struct Search {
    discovery: Discovery,
    caller: Caller,
    /// The URL of each unanswered call of this round.
    calls: BTreeMap<u64, String>,
    last_call: u64,
    answers: BTreeMap<String, Answer>,
    /// The request that this round makes instead of greetings.
    attempt: Option<JoinAttempt>,
    round_ends_at: Duration,
}

impl Search {
    pub(super) fn new(discovery: Discovery, caller: Caller) -> Search {
        Search {
            discovery,
            caller,
            calls: BTreeMap::new(),
            last_call: 0,
            answers: BTreeMap::new(),
            attempt: None,
            round_ends_at: Duration::ZERO,
        }
    }

    /// Decides and begins the next round, if this one is over. `now` is the member's time.
    pub(crate) fn poll(
        &mut self,
        context: &mut Context,
        listeners: &BTreeMap<String, Listener>,
        now: Duration,
    ) -> Option<Finding> {
        if !self.calls.is_empty() && now < self.round_ends_at {
            return None;
        }
        self.calls.clear();
        (self.attempt, self.round_ends_at) = (None, now + ROUND_TIME_MAX);
        match self
            .discovery
            .decide(&std::mem::take(&mut self.answers), now)
        {
            Decision::Found => return Some(Finding::Founds),
            Decision::Join(attempt) => match listeners.get(&attempt.url) {
                Some(Listener::Own(member)) => {
                    self.call(
                        context,
                        *member,
                        &attempt.url,
                        Question::Join(attempt.request.clone()),
                    );
                    self.attempt = Some(attempt);
                    return None;
                }
                Some(Listener::Foreign(_))
                    if attempt.request.listed_urls.contains(&attempt.url) =>
                {
                    return Some(Finding::JoinsAnotherCluster);
                }
                _ => {}
            },
            Decision::Wait(reason) => {
                context.detail(format_args!("{:?} waits: {reason}", self.caller))
            }
        }
        for (url, greeting) in self.discovery.greetings(now) {
            match listeners.get(&url) {
                Some(Listener::Own(member)) => {
                    self.call(context, *member, &url, Question::Greet(greeting))
                }
                Some(Listener::Foreign(name)) => {
                    context.report.probe("search_met_another_cluster");
                    let answer = Answer::of_members(Ok(foreign_group(name, &url)));
                    self.answers.insert(url, answer);
                }
                None => {}
            }
        }
        None
    }

    /// Handles the response of the member `by`.
    pub(crate) fn on_reply(
        &mut self,
        context: &mut Context,
        by: StoreId,
        call: u64,
        reply: Reply,
    ) -> Option<Finding> {
        let url = self.calls.remove(&call)?;
        let answer = match reply {
            Reply::Greeted(response) => Answer::of_greeting(&Ok(response)),
            Reply::NotGreeted(code) => Answer::of_greeting(&Err(Status::new(code, ""))),
            Reply::Members(group) => Some(Answer::of_members(Ok(group))),
            Reply::Joined(response) => {
                return match self.attempt.take()?.conclude(Ok(response)) {
                    Ok(admission) => admission.ok().map(Finding::Joins),
                    Err(_) => Some(Finding::Refused),
                };
            }
            _ => return None,
        };
        match answer {
            Some(answer) => drop(self.answers.insert(url, answer)),
            None => self.call(
                context,
                by,
                &url,
                Question::Members(GetMembersRequest::default()),
            ),
        }
        None
    }

    /// Handles a call to this member, and returns the response.
    pub(super) fn on_request(&mut self, asked: &PlacementCall, now: Duration) -> Reply {
        match &asked.question {
            Question::Greet(greeting) => {
                return Reply::NotGreeted(self.discovery.on_greeting(greeting, now).code());
            }
            Question::Members(_) => self.discovery.on_call(&asked.header, now),
            _ => {}
        }
        Reply::failed(matches!(asked.question, Question::Locate(_)))
    }

    fn call(&mut self, context: &mut Context, member: StoreId, url: &str, question: Question) {
        self.last_call += 1;
        self.calls.insert(self.last_call, url.to_owned());
        context.send_to_placement(self.caller, member, self.last_call, question);
    }
}

fn foreign_group(name: &str, url: &str) -> GetMembersResponse {
    GetMembersResponse {
        header: Some(pdpb::ResponseHeader {
            cluster_id: FOREIGN_CLUSTER,
            error: None,
        }),
        members: vec![pdpb::Member {
            name: name.to_owned(),
            client_urls: vec![url.to_owned()],
            ..pdpb::Member::default()
        }],
        ..GetMembersResponse::default()
    }
}
