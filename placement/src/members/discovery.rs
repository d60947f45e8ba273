//! Decides whether a member with an empty directory founds its group or joins one. This module is pure,
//! and `search` makes its calls.
//!
//! The process asks the other members of `--initial-cluster`, and those that have greeted it by name.
//! A silent one may have data, and another cluster may have taken its address. So the process:
//!
//! - *Founds* a group only if every other member has answered that it belongs to none, and no store or
//!   member of an existing cluster has called during the founding delay.
//! - *Takes its place* in a group that knows it only if more of those members answer for that group
//!   than could belong to another: those that answer for another, and its silent ones.
//! - *Adds itself* to a group only if every other member is empty or belongs to that group. Silent ones
//!   are ignored if a majority of all members answers for it.
//!
//! The directory gets no identity before the decision, so a waiting process can still join later.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use tinykv_mutants::{Mutant, planted};
use tinykv_process::failure::Failure;
use tinykv_proto::pdpb::{GetMembersResponse, RequestHeader};
use tinykv_proto::placement::{GreetRequest, GreetResponse, JoinRequest, JoinResponse};
use tonic::{Code, Status};

use crate::config::{InitialCluster, InitialMember};
use crate::state::MEMBERS_MAX;

/// The call of a store or member prevents the founding for this many founding delays.
const DELAYS_PER_CALL: u32 = 5;

/// The search of an empty member for its group.
#[derive(Debug)]
pub struct Discovery {
    listed: InitialCluster,
    /// The founding delay. With zero, the calls of stores and members have no effect.
    delay: Duration,
    /// The time before which this member founds no group, with the reason.
    hold: (Duration, String),
    /// The URLs of unlisted members that have greeted this one, each with the end of its effect.
    callers: BTreeMap<String, Duration>,
}

/// The result of asking at another member's URL.
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    /// The process has no data.
    Empty,
    /// The process has no data, but founds no group yet, for this reason.
    Waiting(String),
    /// The process belongs to this group, which has a leader.
    Member(Box<GetMembersResponse>),
    /// Nothing is known, for this reason.
    Unknown(String),
}

/// The result of one round of questions.
#[derive(Clone, Debug, PartialEq)]
pub enum Decision {
    /// This member founds the listed group.
    Found,
    /// This member asks for admission, and passes the response to [`JoinAttempt::conclude`].
    Join(JoinAttempt),
    /// This member asks again, for the given reason.
    Wait(String),
}

/// A request for admission to a group.
#[derive(Clone, Debug, PartialEq)]
pub struct JoinAttempt {
    /// The member to ask.
    pub url: String,
    /// The cluster that must serve the request.
    pub cluster_id: u64,
    /// The request.
    pub request: JoinRequest,
    /// The reason why this process may not add itself, unless it may or the group lists its name.
    doubt: Option<String>,
}

impl Answer {
    /// Returns the answer that follows from a greeting, or `None` if the process must be asked for
    /// its members.
    pub fn of_greeting(response: &Result<GreetResponse, Status>) -> Option<Answer> {
        match response {
            // A founder that has not met this member has not created its peer.
            Ok(it) => (it.asker_incarnation == 0 && !it.has_data).then_some(Answer::Empty),
            Err(status) => match status.code() {
                Code::NotFound => Some(Answer::Empty),
                Code::Aborted => Some(Answer::Waiting(status.message().to_owned())),
                // The member has joined later, or the list has changed since the founding.
                Code::FailedPrecondition => None,
                _ => Some(Answer::Unknown(status.message().to_owned())),
            },
        }
    }

    /// Returns the answer that follows from the request for the members.
    pub fn of_members(response: Result<GetMembersResponse, Status>) -> Answer {
        match response {
            Ok(group) => Answer::Member(Box::new(group)),
            Err(status) => Answer::Unknown(format!("it belongs to a group: {}", status.message())),
        }
    }

    fn group(&self) -> Option<&GetMembersResponse> {
        match self {
            Answer::Member(group) => Some(group),
            Answer::Empty | Answer::Waiting(_) | Answer::Unknown(_) => None,
        }
    }
}

impl JoinAttempt {
    /// Returns the admission, or the reason to ask again.
    ///
    /// # Errors
    /// [`Failure::Configuration`] if the group refuses this member.
    pub fn conclude(
        self,
        response: Result<JoinResponse, Status>,
    ) -> Result<Result<JoinResponse, String>, Failure> {
        match (response, self.doubt) {
            (Ok(it), _) if it.refusal.is_empty() => Ok(Ok(it)),
            (Ok(it), None) => Err(Failure::configuration(it.refusal)),
            (Ok(_), Some(doubt)) => Ok(Err(format!(
                "cluster {} at {} does not know this member, and may be another one ({doubt}); if it \
                 is the right one, run `tinykv-ctl member add`",
                self.cluster_id, self.url
            ))),
            (Err(status), _) => Ok(Err(format!(
                "{} belongs to a group: {}",
                self.url,
                status.message()
            ))),
        }
    }
}

impl Discovery {
    /// Begins the search at the monotonic time `now`.
    pub fn new(listed: InitialCluster, delay: Duration, now: Duration) -> Discovery {
        let listening = "listening for an existing cluster (--founding-delay-ms)";
        Discovery {
            listed,
            delay,
            hold: (now + delay, listening.to_owned()),
            callers: BTreeMap::new(),
        }
    }

    /// Handles a request for the members from a process of some cluster.
    pub fn on_call(&mut self, header: &RequestHeader, now: Duration) {
        if header.sender_incarnation != 0 && !planted(Mutant::SecondClusterFounded) {
            let reason = format!(
                "store {} of cluster {} is running, so no new cluster is founded: mount \
                 placement's directories, or run `tinykv-ctl member rebuild`",
                header.sender_id, header.cluster_id
            );
            self.hold = (now + self.delay * DELAYS_PER_CALL, reason);
        }
    }

    /// Handles another member's greeting, and returns the response.
    pub fn on_greeting(&mut self, greeting: &GreetRequest, now: Duration) -> Status {
        let (own, caller) = (self.listed.own_member(), &greeting.from_url);
        if greeting.to_name == own.name
            && !caller.is_empty()
            && !planted(Mutant::SecondClusterFounded)
        {
            let until = now + self.delay * DELAYS_PER_CALL;
            let reason =
                format!("the group of {caller} has this member, so no new cluster is founded");
            self.hold = (until, reason);
            self.callers.retain(|_, until| now < *until);
            if self.callers.len() < MEMBERS_MAX || self.callers.contains_key(caller) {
                self.callers.insert(caller.clone(), until);
            }
        }
        if (greeting.group, greeting.to) != (self.listed.fingerprint(), own.id.0) {
            return Status::unavailable("started with another --name or --initial-cluster");
        }
        match self.hold_reason(now) {
            Some(reason) => Status::aborted(reason),
            None => Status::not_found("this member belongs to no group yet"),
        }
    }

    /// Returns the URLs to ask, each with the greeting to send there.
    pub fn greetings(&self, now: Duration) -> BTreeMap<String, GreetRequest> {
        let greeting = |to| GreetRequest {
            group: self.listed.fingerprint(),
            from: self.listed.own_member().id.0,
            to,
            ..GreetRequest::default()
        };
        let callers = self.callers.iter().filter(|(_, until)| now < **until);
        let callers = callers.map(|(url, _)| (url.clone(), greeting(0)));
        callers
            .chain(self.others().map(|it| (it.url(), greeting(it.id.0))))
            .collect()
    }

    /// Decides from the answers at the URLs of [`Discovery::greetings`]. A missing one is unknown.
    pub fn decide(&self, answers: &BTreeMap<String, Answer>, now: Duration) -> Decision {
        let silent = Answer::Unknown("no answer".to_owned());
        let urls = self.greetings(now).into_keys();
        let answers: Vec<_> = urls
            .map(|url| (answers.get(&url).unwrap_or(&silent), url))
            .collect();
        let mut groups = answers
            .iter()
            .filter_map(|(answer, url)| Some((url, answer.group()?)));
        if let Some(attempt) = groups.find_map(|(url, group)| self.attempt(url, group, &answers)) {
            return Decision::Join(attempt);
        }
        let reasons: Vec<_> = answers.iter().filter_map(describe).collect();
        if reasons.is_empty() {
            return self
                .hold_reason(now)
                .map_or(Decision::Found, Decision::Wait);
        }
        Decision::Wait(reasons.join("; "))
    }

    /// Returns the request to a group, unless the other answers leave too much doubt about it.
    fn attempt(
        &self,
        url: &str,
        group: &GetMembersResponse,
        answers: &[(&Answer, String)],
    ) -> Option<JoinAttempt> {
        let lists = |url: &String| group.members.iter().any(|it| it.client_urls.contains(url));
        let is_own = |answer: &Answer| answer.group().map(identify) == Some(identify(group));
        let has_majority = 2 * answers.iter().filter(|it| is_own(it.0)).count() > answers.len() + 1;
        let (mut lead, mut doubt) = (0, None);
        for entry @ (answer, url) in answers {
            match answer {
                Answer::Empty | Answer::Waiting(_) => {}
                Answer::Member(_) if is_own(answer) => lead += 1,
                Answer::Member(_) => (lead, doubt) = (lead - 1, describe(entry)),
                Answer::Unknown(_) if lists(url) => lead -= 1,
                Answer::Unknown(_) if has_majority => {}
                Answer::Unknown(_) => doubt = describe(entry),
            }
        }
        let is_listed = |entry: &InitialMember| {
            let mut members = group.members.iter();
            members.any(|it| it.name == entry.name && it.client_urls.contains(&entry.url()))
        };
        let (own, listed) = (self.listed.own_member(), self.listed.members());
        if !listed.iter().any(is_listed) {
            doubt.get_or_insert_with(|| "--initial-cluster lists none of its members".to_owned());
        }
        if planted(Mutant::ForeignClusterJoined) {
            (lead, doubt) = (1, None);
        }
        let may_add_itself = doubt.is_none();
        (lead > 0).then(|| JoinAttempt {
            url: url.to_owned(),
            cluster_id: identify(group).0,
            request: JoinRequest {
                name: own.name.clone(),
                url: own.url(),
                listed_urls: listed
                    .iter()
                    .filter(|_| may_add_itself)
                    .map(InitialMember::url)
                    .collect(),
            },
            doubt: doubt.filter(|_| group.members.iter().all(|it| it.name != own.name)),
        })
    }

    fn others(&self) -> impl Iterator<Item = &InitialMember> {
        let own = self.listed.own_member().id;
        self.listed.members().iter().filter(move |it| it.id != own)
    }

    fn hold_reason(&self, now: Duration) -> Option<String> {
        (now < self.hold.0).then(|| self.hold.1.clone())
    }
}

/// Returns a group's cluster id and generation.
fn identify(group: &GetMembersResponse) -> (u64, u64) {
    (
        group.header.as_ref().map_or(0, |it| it.cluster_id),
        group.generation,
    )
}

/// Describes an answer that prevents the founding.
fn describe((answer, url): &(&Answer, String)) -> Option<String> {
    match answer {
        Answer::Empty => None,
        Answer::Member(group) => Some(format!("{url} belongs to cluster {}", identify(group).0)),
        Answer::Waiting(reason) | Answer::Unknown(reason) => Some(format!("{url}: {reason}")),
    }
}
