//! Decides whether a member with an empty directory founds its group or joins it.
//!
//! The process greets the other members of `--initial-cluster`, and asks the first that belongs to a
//! group for admission. It founds a group only if both of these hold:
//!
//! - Every other listed member has answered that it belongs to none. A silent one may have data.
//! - No store of an existing cluster has called during the founding delay. Such a call shows that all
//!   members have lost their directories, or that those are not mounted.
//!
//! The directory gets no identity before the decision, so a waiting process can still join later.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tinykv_env::Env;
use tinykv_process::connections::StartupHandlers;
use tinykv_process::failure::Failure;
use tinykv_process::security::Session;
use tinykv_proto::pdpb::pd_server::{Pd, PdServer};
use tinykv_proto::pdpb::{GetMembersRequest, GetMembersResponse};
use tinykv_proto::placement::members_server::{Members, MembersServer};
use tinykv_proto::placement::{GreetRequest, GreetResponse, JoinRequest, JoinResponse};
use tinykv_tls::Credentials;
use tokio::sync::watch;
use tonic::service::Routes;
use tonic::{Code, Request, Response, Status};

use super::joining::{connect, request_join, with_timeout};
use crate::config::{InitialCluster, InitialMember};

/// Delay between two rounds of greetings.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between log messages about the wait.
const LOG_INTERVAL: Duration = Duration::from_secs(5);
/// A store's call prevents the founding for this many founding delays.
const DELAYS_PER_CALL: u32 = 5;

/// The search of an empty member for its group.
pub(crate) struct Discovery {
    listed: InitialCluster,
    credentials: Credentials,
    env: Arc<dyn Env>,
    /// The founding delay. With zero, the calls of stores have no effect.
    delay: Duration,
    /// The time before which this member founds no group, with the reason.
    hold: Mutex<(Duration, String)>,
    /// The reason why the last round brought no decision.
    reason: watch::Sender<String>,
}

/// The result of one round.
enum Decision {
    Found,
    Join(JoinResponse),
    Wait(String),
}

impl Discovery {
    /// Prepares the search. Returns `None` if there is nothing to wait for.
    pub(crate) fn new(
        listed: &InitialCluster,
        delay: Duration,
        credentials: &Credentials,
        env: &Arc<dyn Env>,
    ) -> Option<Arc<Discovery>> {
        let listening = "listening for stores of an existing cluster (--founding-delay-ms)";
        (listed.members().len() > 1 || !delay.is_zero()).then(|| {
            Arc::new(Discovery {
                listed: listed.clone(),
                credentials: credentials.clone(),
                env: Arc::clone(env),
                delay,
                hold: Mutex::new((env.now() + delay, listening.to_owned())),
                reason: watch::Sender::new("starting".to_owned()),
            })
        })
    }

    /// Returns the handlers for the calls of other members and of stores.
    pub(crate) fn handlers(self: &Arc<Discovery>) -> StartupHandlers {
        let routes = Routes::new(MembersServer::from_arc(Arc::clone(self)))
            .add_service(PdServer::from_arc(Arc::clone(self)));
        StartupHandlers {
            paths: &["/tinykv.placement.Members/Greet", "/pdpb.PD/GetMembers"],
            router: routes.into_axum_router(),
            reason: self.reason.subscribe(),
        }
    }

    /// Waits for the decision. Returns the group to join, or `None` if this member founds one.
    ///
    /// # Errors
    /// [`Failure::Configuration`] if the group refuses this member.
    pub(crate) async fn run(&self) -> Result<Option<JoinResponse>, Failure> {
        let mut logged_at = self.env.now();
        loop {
            let reason = match self.decide().await {
                Decision::Found => return Ok(None),
                Decision::Join(answer) if answer.refusal.is_empty() => return Ok(Some(answer)),
                Decision::Join(answer) => return Err(Failure::configuration(answer.refusal)),
                Decision::Wait(reason) => format!("this member has no data and waits: {reason}"),
            };
            if self.env.now() >= logged_at + LOG_INTERVAL {
                logged_at = self.env.now();
                tracing::warn!("{reason}");
            }
            self.reason.send_replace(reason);
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    async fn decide(&self) -> Decision {
        let (own, all) = (self.listed.own_member(), self.listed.members());
        let others = all.iter().filter(|it| it.id != own.id);
        let mut answers: FuturesUnordered<_> = others.map(|it| self.ask(it)).collect();
        let mut reasons = Vec::new();
        while let Some(answer) = answers.next().await {
            match answer {
                Decision::Found => {}
                Decision::Join(_) => return answer,
                Decision::Wait(reason) => reasons.push(reason),
            }
        }
        if reasons.is_empty() {
            return self.hold_reason().map_or(Decision::Found, Decision::Wait);
        }
        reasons.sort();
        Decision::Wait(reasons.join("; "))
    }

    /// Returns the decision that one other member allows.
    async fn ask(&self, other: &InitialMember) -> Decision {
        let (own, name) = (self.listed.own_member(), &other.name);
        let greeting = GreetRequest {
            group: self.listed.fingerprint(),
            from: own.id.0,
            to: other.id.0,
            ..GreetRequest::default()
        };
        let greet = async {
            let mut client = connect(&other.address, &self.credentials).await?;
            with_timeout(client.greet(greeting)).await
        };
        match greet.await {
            // A founder that has not met this member has not created its peer.
            Ok(answer) if answer.asker_incarnation == 0 && !answer.has_data => {
                return Decision::Found;
            }
            Ok(_) => {}
            Err(status) => match status.code() {
                Code::NotFound => return Decision::Found,
                // The member has joined later, or the list has changed since the founding.
                Code::FailedPrecondition => {}
                _ => return Decision::Wait(format!("{name}: {}", status.message())),
            },
        }
        let request = JoinRequest {
            name: own.name.clone(),
            url: own.url(),
            listed_urls: self
                .listed
                .members()
                .iter()
                .map(InitialMember::url)
                .collect(),
        };
        match request_join(&other.address, request, &self.credentials).await {
            Ok(answer) => Decision::Join(answer),
            Err(status) => {
                Decision::Wait(format!("{name} belongs to a group: {}", status.message()))
            }
        }
    }

    fn hold_reason(&self) -> Option<String> {
        let (until, reason) = self.hold.lock().clone();
        (self.env.now() < until).then_some(reason)
    }
}

#[tonic::async_trait]
impl Members for Discovery {
    async fn greet(
        &self,
        request: Request<GreetRequest>,
    ) -> Result<Response<GreetResponse>, Status> {
        let GreetRequest { group, to, .. } = request.into_inner();
        if (group, to) != (self.listed.fingerprint(), self.listed.own_member().id.0) {
            return Err(Status::unavailable(
                "started with another --name or --initial-cluster",
            ));
        }
        Err(match self.hold_reason() {
            Some(reason) => Status::unavailable(reason),
            None => Status::not_found("this member belongs to no group yet"),
        })
    }
}

#[tonic::async_trait]
impl Pd for Discovery {
    async fn get_members(
        &self,
        request: Request<GetMembersRequest>,
    ) -> Result<Response<GetMembersResponse>, Status> {
        let session = request.extensions().get::<Session>();
        let is_process = session.is_some_and(|it| it.check_process().is_ok());
        let header = request.into_inner().header.unwrap_or_default();
        if is_process && header.sender_incarnation != 0 {
            let reason = format!(
                "store {} of cluster {} is running, so no new cluster is founded: restore \
                 placement's directories, or run `tinykv-ctl member rebuild`",
                header.sender_id, header.cluster_id
            );
            *self.hold.lock() = (self.env.now() + self.delay * DELAYS_PER_CALL, reason);
        }
        Err(Status::unavailable(self.reason.borrow().clone()))
    }
}
