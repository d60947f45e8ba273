//! Makes and answers the calls of a [`Discovery`].

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use tinykv_env::Env;
use tinykv_process::connections::StartupHandlers;
use tinykv_process::failure::Failure;
use tinykv_process::security::Session;
use tinykv_proto::pdpb::pd_client::PdClient;
use tinykv_proto::pdpb::pd_server::{Pd, PdServer};
use tinykv_proto::pdpb::{GetMembersRequest, GetMembersResponse};
use tinykv_proto::placement::members_client::MembersClient;
use tinykv_proto::placement::members_server::{Members, MembersServer};
use tinykv_proto::placement::{GreetRequest, GreetResponse, JoinResponse};
use tinykv_tls::{Credentials, Recipient};
use tokio::sync::watch;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use super::discovery::{Answer, Decision, Discovery, JoinAttempt};
use super::joining::{connect, with_timeout};

/// Delay between two rounds of greetings.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between log messages about the wait.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// A discovery with its connections.
pub(crate) struct Search {
    discovery: Mutex<Discovery>,
    credentials: Credentials,
    env: Arc<dyn Env>,
    /// The reason why the last round brought no decision.
    reason: watch::Sender<String>,
}

impl Search {
    pub(crate) fn new(
        discovery: Discovery,
        credentials: &Credentials,
        env: &Arc<dyn Env>,
    ) -> Arc<Search> {
        Arc::new(Search {
            discovery: Mutex::new(discovery),
            credentials: credentials.clone(),
            env: Arc::clone(env),
            reason: watch::Sender::new("starting".to_owned()),
        })
    }

    /// Returns the handlers for the calls of other members and of stores.
    pub(crate) fn handlers(self: &Arc<Search>) -> StartupHandlers {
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
            let greetings = self.discovery.lock().greetings(self.env.now());
            let answers = join_all(greetings.into_iter().map(|(url, it)| self.ask(url, it))).await;
            let decision = self
                .discovery
                .lock()
                .decide(&answers.into_iter().collect(), self.env.now());
            let reason = match decision {
                Decision::Found => return Ok(None),
                Decision::Wait(reason) => reason,
                Decision::Join(attempt) => {
                    let response = self.join(&attempt).await;
                    match attempt.conclude(response)? {
                        Ok(admission) => return Ok(Some(admission)),
                        Err(reason) => reason,
                    }
                }
            };
            let reason = format!("this member has no data and waits: {reason}");
            if self.env.now() >= logged_at + LOG_INTERVAL {
                logged_at = self.env.now();
                tracing::warn!("{reason}");
            }
            self.reason.send_replace(reason);
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    async fn ask(&self, url: String, greeting: GreetRequest) -> (String, Answer) {
        let channel = match connect(&url, &self.credentials).await {
            Ok(channel) => channel,
            Err(status) => return (url, Answer::Unknown(status.message().to_owned())),
        };
        let response = with_timeout(MembersClient::new(channel.clone()).greet(greeting)).await;
        if let Some(answer) = Answer::of_greeting(&response) {
            return (url, answer);
        }
        let response =
            with_timeout(PdClient::new(channel).get_members(GetMembersRequest::default())).await;
        (url, Answer::of_members(response))
    }

    async fn join(&self, attempt: &JoinAttempt) -> Result<JoinResponse, Status> {
        let channel = connect(&attempt.url, &self.credentials).await?;
        let cluster = attempt.cluster_id;
        let mut client = MembersClient::new(channel.to(Recipient::Placement { cluster }));
        with_timeout(client.join(attempt.request.clone())).await
    }
}

#[tonic::async_trait]
impl Members for Search {
    async fn greet(
        &self,
        request: Request<GreetRequest>,
    ) -> Result<Response<GreetResponse>, Status> {
        Err(self
            .discovery
            .lock()
            .on_greeting(request.get_ref(), self.env.now()))
    }
}

#[tonic::async_trait]
impl Pd for Search {
    async fn get_members(
        &self,
        request: Request<GetMembersRequest>,
    ) -> Result<Response<GetMembersResponse>, Status> {
        let session = request.extensions().get::<Session>();
        if session.is_some_and(|it| it.check_process().is_ok())
            && let Some(header) = &request.get_ref().header
        {
            self.discovery.lock().on_call(header, self.env.now());
        }
        Err(Status::unavailable(self.reason.borrow().clone()))
    }
}
