//! Checks each request's origin, recipient, identity, permission and connection slot before its body is
//! read.

use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::Router;
use axum::http::{HeaderMap, Request, StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures::future::Either::{Left, Right};
use futures::{FutureExt, TryFutureExt};
use subtle::ConstantTimeEq;
use tinykv_access::Login;
use tinykv_tls::Recipient;
use tokio::sync::{SetOnce, watch};
use tokio::time::timeout;
use tonic::body::Body;
use tonic::{Status, TimeoutExpired};
use tower_service::Service;

use super::browsers::{AllowedHosts, RequestKind, is_grpc};
use super::connection::{LastLogin, Origin};
use super::direct::DirectHandler;
use super::incoming::RequestLimit;
use super::slots::Purpose;
use crate::grpc_timeout;
use crate::memory::MemoryMonitor;
use crate::probes::Health;
use crate::security::rules::RequiredAccess;
use crate::security::{Denial, POLICY_POLL_INTERVAL, Session};

/// Maximum time that a request waits unread while memory is low.
const UNREAD_TIME_MAX: Duration = Duration::from_millis(800);

/// Maximum time that a request waits for the first policy of a process.
const POLICY_WAIT_MAX: Duration = POLICY_POLL_INTERVAL.saturating_mul(2);

/// Maximum number of gRPC health calls on an unauthenticated connection. Each call may stay open
/// and hold buffers.
const HEALTH_CALLS_MAX: usize = 16;

/// Returns whether this process is the one that a request names.
pub type IsRecipient = Arc<dyn Fn(Recipient) -> bool + Send + Sync>;

/// The parts of a process that answer its port.
pub(crate) struct Handlers {
    /// Apart from the pages, because a service runs a request of any method and content type.
    pub(crate) services: Router,
    pub(crate) pages: Router,
    pub(crate) is_recipient: IsRecipient,
    pub(crate) direct: Option<DirectHandler>,
    pub(crate) request_limit: Option<RequestLimit>,
}

/// The calls that a process answers while it is starting.
#[derive(Debug)]
pub struct StartupHandlers {
    /// The paths of the calls. Other requests wait until the process has started.
    pub paths: &'static [&'static str],
    /// The services of those paths.
    pub router: Router,
    /// The reason why the process is not ready.
    pub reason: watch::Receiver<String>,
}

/// A service that forwards permitted requests to the router, each with its [`Session`] as an
/// extension.
#[derive(Clone)]
pub(crate) struct Gate {
    /// Set once the process has started.
    pub(crate) handlers: Arc<SetOnce<Handlers>>,
    pub(crate) startup: Option<Arc<StartupHandlers>>,
    pub(crate) memory: Option<MemoryMonitor>,
    pub(crate) hosts: Arc<AllowedHosts>,
}

impl Gate {
    /// Answers a request. One whose gRPC timeout passes before its response begins is cancelled.
    ///
    /// Not an `async fn`, whose future would keep room for the request while its handler waits.
    pub(crate) fn answer(
        self,
        origin: Arc<Origin>,
        request: Request<Body>,
    ) -> impl Future<Output = Result<Response, Infallible>> {
        let limit = grpc_timeout::from_headers(request.headers());
        let kind = self.hosts.classify(&request, origin.transport);
        let answered_as = *kind.as_ref().unwrap_or(&RequestKind::Page);
        let response = Box::pin(self.route(origin, kind, request))
            .flatten()
            .map_ok(move |response| answered_as.finish(response));
        let expired = |_| Ok(Status::cancelled(TimeoutExpired(()).to_string()).into_http());
        match limit {
            Some(limit) => Left(timeout(limit, response).unwrap_or_else(expired)),
            None => Right(response),
        }
    }

    /// Checks a request, and returns the future of its refusal or of its handler.
    async fn route(
        self,
        origin: Arc<Origin>,
        kind: Result<RequestKind, Denial>,
        mut request: Request<Body>,
    ) -> impl Future<Output = Result<Response, Infallible>> {
        let refuse = |response| Left(ready(Ok(response)));
        let (path, headers) = (request.uri().path(), request.headers());
        // This comes before the login, so that no web page makes a browser ask for a password.
        let is_call = match kind {
            Ok(kind) => kind == RequestKind::Call,
            Err(denial) => {
                let sentence = format!("{}\n", origin.session.record_denial(path, denial));
                return refuse((StatusCode::FORBIDDEN, sentence).into_response());
            }
        };
        let recipient = Recipient::of(headers);
        let mut startup = None;
        if !self.handlers.initialized() {
            startup = self.startup.as_deref();
            let reason =
                startup.map_or_else(|| "starting".to_owned(), |it| it.reason.borrow().clone());
            if let Some(health) = Health::while_starting(path, &reason) {
                return refuse(health.into_response());
            }
            // Other callers would take the refusal for a lost request, so they wait.
            // A member's successor must hear the greetings that are meant for it.
            let is_greeting = matches!(recipient, Some(Recipient::Member { .. }))
                && startup.is_some_and(|it| it.paths.contains(&path));
            if recipient.is_some() && !is_greeting {
                return refuse(Recipient::refusal("the process is starting").into_http());
            }
        }
        let router = match startup.filter(|it| is_call && it.paths.contains(&path)) {
            Some(startup) => &startup.router,
            None => {
                let handlers = self.handlers.wait().await;
                if recipient.is_some_and(|it| !(handlers.is_recipient)(it)) {
                    origin.misdirected.cancel();
                    return refuse(
                        Recipient::refusal("another process has this address").into_http(),
                    );
                }
                if is_call {
                    &handlers.services
                } else {
                    &handlers.pages
                }
            }
        };
        // The empty policy would refuse every password, and allow every certificate everything.
        if origin.needs_missing_policy(path) {
            let arrival = timeout(POLICY_WAIT_MAX, origin.session.guard().await_policy());
            if Box::pin(arrival).await.is_err() {
                return refuse(missing_policy_response(headers));
            }
        }
        let session = match origin.authorize(path, headers).await {
            Ok(Some(session)) => session,
            Ok(None) => return refuse(unknown_path(headers)),
            Err(denial) => return refuse(denial_response(denial, headers)),
        };
        // An unauthenticated connection stays silent, so it is the first to lose its slot.
        if session.check_authenticated().is_ok() && !origin.slot.allows(path) {
            origin.slot.connections.refused.inc();
            return refuse(Status::unavailable(tinykv_proto::TOO_MANY_CONNECTIONS).into_http());
        }
        if let Some(memory) = &self.memory
            && memory.is_low()
            && Purpose::from_path(path) == Purpose::Client
        {
            let _is_read_in_any_case =
                Box::pin(timeout(UNREAD_TIME_MAX, memory.wait_while_low())).await;
        }
        let mut reservation = None;
        if let Some(limit) = self.handlers.get().and_then(|it| it.request_limit.as_ref())
            && (limit.applies_to)(path)
            && Purpose::from_path(path) != Purpose::Peer
        {
            reservation = limit.admit(request.body_mut()).await;
            if reservation.is_none() {
                return refuse(limit.refuse());
            }
            request.extensions_mut().insert(limit.budget.clone());
        }
        // tonic reads the caller's address from this extension.
        request.extensions_mut().insert(origin.addresses.clone());
        request.extensions_mut().insert(session);
        // A router is always ready.
        let response = router.clone().call(request);
        Right(response.inspect(move |_| drop(reservation)))
    }
}

impl Origin {
    /// Returns whether the connection itself, without a login, is authorised and has a slot for `path`.
    pub(super) async fn admits(&self, path: &str) -> bool {
        matches!(self.authorize(path, &HeaderMap::new()).await, Ok(Some(_)))
            && self.slot.allows(path)
    }

    /// Returns whether a request depends on the users, which this process has not received yet.
    fn needs_missing_policy(&self, path: &str) -> bool {
        self.session.guard().lacks_policy()
            && !self.session.is_process()
            && matches!(
                RequiredAccess::for_path(path),
                Some(RequiredAccess::User | RequiredAccess::Administrator)
            )
    }

    /// Authorises a request and returns its caller, or `None` if the path has no rule.
    async fn authorize(&self, path: &str, headers: &HeaderMap) -> Result<Option<Session>, Denial> {
        if !self.session.guard().has_tls() && self.session.guard().is_open() {
            return Ok(Some(self.session.clone()));
        }
        let need = RequiredAccess::for_path(path);
        let session = match headers.get(header::AUTHORIZATION) {
            Some(value) if need != Some(RequiredAccess::Nothing) => {
                Box::pin(self.log_in(value)).await?
            }
            _ => self.session.clone(),
        };
        match session.check_authenticated() {
            Ok(()) => self.identified.cancel(),
            Err(denial)
                if need == Some(RequiredAccess::Nothing)
                    && is_grpc(headers)
                    && self.health_calls.fetch_add(1, Ordering::Relaxed) >= HEALTH_CALLS_MAX =>
            {
                return Err(session.record_denial(path, denial));
            }
            Err(_) => {}
        }
        let checked = need.unwrap_or(RequiredAccess::User).check(&session);
        checked.map_err(|denial| session.record_denial(path, denial))?;
        Ok(need.map(|_| session))
    }

    async fn log_in(&self, value: &header::HeaderValue) -> Result<Session, Denial> {
        let mut last = self.login.lock().await;
        let revision = self.session.guard().revision();
        let same = last
            .as_ref()
            .filter(|it| it.header.as_bytes().ct_eq(value.as_bytes()).into());
        match same.map(|it| (&it.verdict, it.revision == revision)) {
            Some((Ok(session), _)) if session.check_authenticated().is_ok() => {
                return Ok(session.clone());
            }
            // Repeating the same wrong secret does not count as a new guess.
            Some((Err(Denial::WrongSecret), true)) => {
                return Err(self.session.record_denial("login", Denial::WrongSecret));
            }
            _ => {}
        }
        let verdict = self
            .session
            .log_in(Login::from_header(value.as_bytes()))
            .await;
        if let Ok(session) = &verdict {
            self.logged_in.store(Some(Arc::new(session.clone())));
        }
        last.insert(LastLogin {
            header: value.clone(),
            revision,
            verdict,
        })
        .verdict
        .clone()
    }
}

/// Returns the response for an unknown path: `UNIMPLEMENTED` for gRPC, 404 for other clients.
pub(crate) fn unknown_path(headers: &HeaderMap) -> Response {
    if is_grpc(headers) {
        Status::unimplemented("").into_http()
    } else {
        (
            StatusCode::NOT_FOUND,
            "not found: every process has /health and /metrics, and placement has /dashboard\n",
        )
            .into_response()
    }
}

fn missing_policy_response(headers: &HeaderMap) -> Response {
    let sentence = "this process has not received the cluster's users yet";
    if is_grpc(headers) {
        Status::unavailable(sentence).into_http()
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, format!("{sentence}\n")).into_response()
    }
}

fn denial_response(denial: Denial, headers: &HeaderMap) -> Response {
    let sentence = format!("{denial}\n");
    if is_grpc(headers) {
        Status::from(denial).into_http()
    } else if denial.is_permission_denied() || denial == Denial::Unencrypted {
        // A browser must not ask for a password that it would send in the clear.
        (StatusCode::FORBIDDEN, sentence).into_response()
    } else {
        let challenge = [(
            header::WWW_AUTHENTICATE,
            "Basic realm=\"TinyKV\", charset=\"UTF-8\"",
        )];
        (StatusCode::UNAUTHORIZED, challenge, sentence).into_response()
    }
}
