//! The link to the placement driver: for TinyKV's own programs.
//!
//! [`Link`] keeps the members' addresses, finds the leader, and sends requests to it. The client
//! uses it to look up regions. It is public only because stores, `tinykv-ctl` and the tests use it
//! too. Other programs should use [`RawClient`](crate::RawClient); this module may change in any
//! release.
//!
//! A subset of the members is enough, and any of them may be down. The link asks all known members
//! for the leader, and discovers further members from their responses. After a failure it forgets
//! the leader and asks again. During an election, members delay their responses until there is a
//! leader.
//!
//! [`Link::call`] makes one attempt, and [`Link::call_until_answered`] retries it. Both that method
//! and the stores' calls use [`repeat`], the only loop that resends requests to placement.

mod erased;
mod error;
mod first_contact;
mod members;
mod names;
mod regions;
mod request;

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{self, FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use tinykv_proto::pdpb;
use tinykv_tls::{Channel, Credentials, Recipient, RelayGroup};
use tokio::time::{sleep, timeout_at};
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Status};

use crate::address::Address;
use crate::shell::{Clock, Connections, is_unsent, root_cause};
use erased::{AnyRequest, AnyResponse, downcast};
use first_contact::choose_cluster;
use members::Members;

pub use error::CallError;
pub(crate) use request::GetPrevRegionRequest;
pub use request::{Delivery, PlacementRequest};

/// Time without a response from the leader before the members are asked for the current leader,
/// in addition to two round trips.
const LEADER_SILENCE_MAX: Duration = Duration::from_millis(300);

/// Delay between the leader queries to successive members.
const STAGGER_DELAY: Duration = Duration::from_millis(50);

/// Timeout of one attempt of [`Link::call_until_answered`]. Slightly longer than a placement
/// election.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);

/// Delay between attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The link to the placement driver.
#[derive(Debug)]
pub struct Link {
    clock: Clock,
    connections: Arc<Connections>,
    members: Mutex<Members>,
    /// The sender fields of each request header. The cluster ID is kept in `members`.
    sender: Mutex<pdpb::RequestHeader>,
    /// The value of `tinykv_proto::KEY_VIEW_METADATA` in each request, if there is one.
    key_view: Option<&'static str>,
    /// See [`Link::denial`].
    denial: Mutex<Option<String>>,
    /// The round-trip time to the member that answered last.
    round_trip: Mutex<Duration>,
    /// The timeout of a call.
    timeout: Duration,
}

/// The placement leader.
#[derive(Clone, Debug)]
pub struct Leader {
    /// The leader's address.
    pub address: Address,
    /// A connection to the leader.
    pub channel: Channel,
}

impl Link {
    /// Creates a link from the `host:port` addresses of some members, each optionally prefixed with
    /// `http://`. `timeout` limits each call.
    pub fn new<A: AsRef<str>>(addresses: &[A], timeout: Duration) -> Link {
        Link::new_with(addresses, timeout, Credentials::default())
    }

    /// Like `new`, but with TLS and an identity.
    pub fn new_with<A: AsRef<str>>(
        addresses: &[A],
        timeout: Duration,
        credentials: Credentials,
    ) -> Link {
        let clock = Clock::new();
        let connections = Arc::new(Connections::new(clock, credentials));
        Link::with_connections(clock, connections, addresses, timeout)
    }

    /// Like `new`, but uses an existing connection pool.
    pub(crate) fn with_connections<A: AsRef<str>>(
        clock: Clock,
        connections: Arc<Connections>,
        addresses: &[A],
        timeout: Duration,
    ) -> Link {
        Link {
            clock,
            connections,
            members: Mutex::new(Members::new(addresses)),
            sender: Mutex::default(),
            key_view: None,
            denial: Mutex::default(),
            round_trip: Mutex::default(),
            timeout,
        }
    }

    /// Returns a link to the same cluster over the same connections, with another timeout.
    pub(crate) fn with_timeout(&self, timeout: Duration) -> Link {
        Link {
            members: Mutex::new(self.members.lock().clone()),
            ..Link::with_connections::<&str>(self.clock, self.connections.clone(), &[], timeout)
        }
    }

    /// Returns the timeout of a call.
    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Returns the addresses of all known members.
    pub(crate) fn addresses(&self) -> Vec<String> {
        self.members.lock().all_addresses().collect()
    }

    /// Sets the key format that each request declares in its metadata.
    pub(crate) fn with_key_view(mut self, key_view: &'static str) -> Link {
        self.key_view = Some(key_view);
        self
    }

    /// Sets the sender fields of all later request headers. If `sender` has a cluster ID, members
    /// must report that ID.
    pub fn set_sender(&self, sender: pdpb::RequestHeader) {
        if sender.cluster_id != 0 {
            self.members.lock().set_cluster_id(sender.cluster_id);
        }
        *self.sender.lock() = sender;
    }

    /// Refuses placement groups from before the rebuild that created this generation.
    pub fn follow_generation(&self, generation: u64) {
        self.members.lock().follow_generation(generation);
    }

    /// Returns the credentials that the link connects with.
    pub fn credentials(&self) -> &Credentials {
        &self.connections.credentials
    }

    /// Returns the reason if placement's latest response rejected the identity.
    pub(crate) fn denial(&self) -> Option<String> {
        self.denial.lock().clone()
    }

    /// Returns the round-trip time to the member that answered last.
    pub(crate) fn round_trip(&self) -> Duration {
        *self.round_trip.lock()
    }

    /// Returns the header for a request.
    pub fn header(&self) -> pdpb::RequestHeader {
        let generation = self.members.lock().generation();
        pdpb::RequestHeader {
            cluster_id: self.cluster_id(),
            generation,
            ..self.sender.lock().clone()
        }
    }

    /// Returns the cluster ID; 0 until a member has responded.
    pub fn cluster_id(&self) -> u64 {
        self.members.lock().cluster_id()
    }

    /// Returns a connection to the leader, for streaming calls.
    ///
    /// # Errors
    /// Fails if there is no leader or no member responds.
    pub async fn leader(&self) -> Result<Leader, CallError> {
        let deadline = self.clock.deadline_after(self.timeout);
        let address = self.known_leader(deadline).await?;
        let connected = self.connections.get(address.as_str());
        let cause = match timeout_at(self.clock.instant(deadline), connected).await {
            Ok(Ok(connection)) => {
                let channel = connection.channel.clone().to(self.recipient());
                return Ok(Leader { address, channel });
            }
            Ok(Err(cause)) => cause.to_string(),
            Err(_) => NO_CONNECTION.to_owned(),
        };
        self.members.lock().forget_leader(&address);
        let message = format!("{address}: {cause}");
        Err(CallError::NoLeader { message })
    }

    /// Clears the cached leader, so that the next call looks it up.
    pub fn forget_leader(&self) {
        self.members.lock().forget_any_leader();
    }

    /// Sends a request to the leader, once.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn call<R: PlacementRequest>(&self, request: R) -> Result<R::Response, CallError> {
        let deadline = self.clock.deadline_after(self.timeout);
        self.call_with_deadline(request, deadline).await
    }

    /// Sends a request to the leader and retries through elections. Fails immediately if no member
    /// is reachable. An at-most-once request is retried only if it provably was not accepted.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn call_until_answered<R: PlacementRequest>(
        &self,
        request: R,
    ) -> Result<R::Response, CallError> {
        let deadline = self.clock.deadline_after(self.timeout);
        let last_deadline = Mutex::new(deadline);
        let attempt = || {
            let attempt_deadline = match R::DELIVERY {
                Delivery::AtLeastOnce => deadline.min(self.clock.now() + ATTEMPT_TIMEOUT),
                Delivery::AtMostOnce => deadline,
            };
            *last_deadline.lock() = attempt_deadline;
            self.call_with_deadline(request.clone(), attempt_deadline)
        };
        repeat_with_lasting_error(RETRY_INTERVAL, attempt, |error| {
            let may_pass = match error {
                CallError::NoLeader { .. } | CallError::NoAnswer { .. } => true,
                // A slow name look-up or handshake continues after the attempt.
                CallError::Unreachable { .. } => self.clock.now() >= *last_deadline.lock(),
                _ => false,
            };
            may_pass && self.clock.now() + RETRY_INTERVAL < deadline
        })
        .await
    }

    /// Sends a request to the leader once, with a deadline on the link's clock.
    ///
    /// Placement may delay a lookup, so a slow response does not prove a failure. While waiting,
    /// this method polls the members for the leader. It resends the request as soon as the leader
    /// changes, unless the request must arrive at most once.
    pub(crate) async fn call_with_deadline<R: PlacementRequest>(
        &self,
        request: R,
        deadline: Duration,
    ) -> Result<R::Response, CallError> {
        self.call_any(&request, deadline).await.map(downcast::<R>)
    }

    /// Returns a boxed future, because an `async fn` is compiled in each crate that awaits it.
    fn call_any<'a>(
        &'a self,
        request: &'a dyn AnyRequest,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<AnyResponse, CallError>> {
        Box::pin(self.send_to_leader(request, deadline))
    }

    async fn send_to_leader(
        &self,
        request: &dyn AnyRequest,
        deadline: Duration,
    ) -> Result<AnyResponse, CallError> {
        let mut leader = self.known_leader(deadline).await?;
        let send_to = |member: Address| async move { self.send(&member, request, deadline).await };
        let mut sent = pin!(send_to(leader.clone()));
        loop {
            let successor = async {
                if request.delivery() == Delivery::AtMostOnce {
                    pending::<()>().await;
                }
                sleep(LEADER_SILENCE_MAX + 2 * self.round_trip()).await;
                self.find_leader(deadline, Some(&leader)).await
            };
            tokio::select! {
                biased;
                answer = &mut sent => {
                    return answer.map_err(|error| self.on_failure(&leader, request.delivery(), error));
                }
                found = successor => {
                    if let Ok(found) = found
                        && found != leader
                    {
                        sent.set(send_to(found.clone()));
                        leader = found;
                    }
                }
            }
        }
    }

    /// Converts the failure of a request to the leader into the call's error, and clears the cached
    /// leader if it is at fault.
    fn on_failure(&self, leader: &Address, delivery: Delivery, error: CallError) -> CallError {
        if error.is_about_member() {
            self.members.lock().forget_leader(leader);
        }
        match error {
            CallError::Unreachable { reason, .. } => CallError::NoLeader {
                message: format!("none that this client can reach: {reason}"),
            },
            CallError::NoAnswer { cause } if delivery == Delivery::AtMostOnce => {
                CallError::Undetermined { cause }
            }
            error => error,
        }
    }

    /// Returns the cached leader, or looks it up.
    async fn known_leader(&self, deadline: Duration) -> Result<Address, CallError> {
        let known = self.members.lock().leader(self.clock.now());
        match known {
            Some(leader) => Ok(leader),
            None => self.find_leader(deadline, None).await,
        }
    }

    /// Asks the members for the leader. The queries are staggered and concurrent, so members that
    /// are down add little delay. The first response wins. However, only the `silent` leader itself
    /// can confirm that it still leads, because others may not have noticed its failure yet. A new
    /// link first chooses its cluster.
    pub(crate) async fn find_leader(
        &self,
        deadline: Duration,
        silent: Option<&Address>,
    ) -> Result<Address, CallError> {
        let members = self.members.lock().in_query_order();
        let mut asked: FuturesUnordered<_> = members
            .iter()
            .cloned()
            .enumerate()
            .map(|(position, member)| async move {
                sleep(STAGGER_DELAY * position as u32).await;
                let request = pdpb::GetMembersRequest::default();
                let answer = self.send(&member, &request, deadline).await;
                (member, answer.map(downcast::<pdpb::GetMembersRequest>))
            })
            .collect();
        let (cluster, read) = match self.cluster_id() {
            0 => choose_cluster(&members, &mut asked, self.clock.instant(deadline)).await,
            _ => (None, Vec::new()),
        };
        if let Some(cluster) = cluster {
            self.members.lock().adopt_cluster_id(cluster);
        }
        let mut asked = stream::iter(read).chain(asked);
        let (mut failure, mut other_cluster) = (None, None);
        while let Some((member, answer)) = asked.next().await {
            let mut members = self.members.lock();
            match answer.and_then(|response| members.update(&member, &response)) {
                Ok(leader) if Some(&leader) != silent || leader == member => {
                    self.credentials()
                        .set_relays(RelayGroup::Members, members.all_addresses());
                    members.set_leader(leader.clone());
                    return Ok(leader);
                }
                Ok(_) => {}
                // One member's error response is more informative than another's timeout.
                Err(
                    CallError::Unreachable { reason, .. } | CallError::NoAnswer { cause: reason },
                ) => {
                    failure.get_or_insert(Err(reason));
                }
                Err(told @ CallError::Unauthenticated { .. }) => return Err(told),
                Err(error @ CallError::OtherCluster { .. }) => {
                    self.connections.close(member.as_str());
                    other_cluster = Some(error);
                }
                Err(told) => failure = Some(Ok(told)),
            }
        }
        // Another cluster at only some addresses has taken them over from members that are down.
        let reason = match (self.address_error(), failure.or(other_cluster.map(Ok))) {
            (None, Some(Ok(told))) => return Err(told),
            (Some(reason), _) | (None, Some(Err(reason))) => reason,
            (None, None) => "no address was given".to_owned(),
        };
        let addresses = self.members.lock().given_addresses();
        Err(CallError::Unreachable { addresses, reason })
    }

    /// Returns an error message if the given addresses can never lead to a member.
    pub(crate) fn address_error(&self) -> Option<String> {
        self.members.lock().address_error()
    }

    fn recipient(&self) -> Recipient {
        Recipient::Placement {
            cluster: self.cluster_id(),
        }
    }

    /// Sends one request to one member.
    async fn send(
        &self,
        member: &Address,
        message: &dyn AnyRequest,
        deadline: Duration,
    ) -> Result<AnyResponse, CallError> {
        let began = self.clock.now();
        let until = self.clock.instant(deadline);
        let about = |what: &str| format!("{member}: {what}");
        let unreachable = |cause: &str| CallError::Unreachable {
            addresses: member.to_string(),
            reason: about(cause),
        };
        let connection = match timeout_at(until, self.connections.get(member.as_str())).await {
            Ok(connected) => connected.map_err(|cause| unreachable(&cause))?,
            Err(_) => return Err(unreachable(NO_CONNECTION)),
        };
        let mut request = Request::new(self.header());
        if let Some(key_view) = self.key_view {
            let key_view = MetadataValue::from_static(key_view);
            let metadata = request.metadata_mut();
            metadata.insert(tinykv_proto::KEY_VIEW_METADATA, key_view);
        }
        let mut channel = connection.channel.clone();
        // The response to this request names its cluster, which makes for a better error.
        if !message.lists_members() {
            channel = channel.to(self.recipient());
        }
        let answer = timeout_at(until, message.send(channel, request)).await;
        if let Ok(answer) = &answer {
            let denial = answer
                .as_ref()
                .err()
                .filter(|it| it.code() == Code::Unauthenticated);
            *self.denial.lock() = denial.map(|status| status.message().to_owned());
        }
        match answer {
            Ok(Ok(response)) => {
                self.connections.on_answer(&connection);
                *self.round_trip.lock() = connection.channel.round_trip();
                response
            }
            Ok(Err(status)) => match std::error::Error::source(&status) {
                Some(source) => {
                    self.connections.on_failure(&connection);
                    let cause = root_cause(source);
                    Err(if is_unsent(&status) {
                        unreachable(&cause)
                    } else {
                        CallError::NoAnswer {
                            cause: about(&cause),
                        }
                    })
                }
                None if status.code() == Code::Unimplemented && message.lists_members() => {
                    self.connections.on_failure(&connection);
                    self.members.lock().add_non_member(member);
                    Err(unreachable("no placement member answers there"))
                }
                None => Err(error_from_status(&status, about(status.message()))),
            },
            Err(_) => {
                self.connections.on_timeout(&connection, began);
                Err(CallError::NoAnswer {
                    cause: about("no answer in time"),
                })
            }
        }
    }
}

const NO_CONNECTION: &str = "no connection in time";

/// Converts a member's gRPC status into a `CallError`.
fn error_from_status(status: &Status, message: String) -> CallError {
    let refused = |kind| CallError::Refused {
        kind,
        message: status.message().to_owned(),
    };
    match status.code() {
        // A message above the size limit is out of range.
        Code::InvalidArgument | Code::OutOfRange => refused(pdpb::ErrorType::InvalidValue),
        Code::FailedPrecondition | Code::PermissionDenied => refused(pdpb::ErrorType::Unknown),
        Code::Unauthenticated => CallError::Unauthenticated {
            message: status.message().to_owned(),
        },
        Code::Unavailable => CallError::NoLeader { message },
        // gRPC gives no text for an unknown method.
        Code::Unimplemented => CallError::Refused {
            kind: pdpb::ErrorType::Unknown,
            message: "the placement driver does not know this call".to_owned(),
        },
        _ => CallError::NoAnswer { cause: message },
    }
}

/// Retries a call at the given interval until it succeeds or `is_worth_it` returns false for its
/// error.
///
/// # Errors
/// Returns the last error.
pub async fn repeat<T, F>(
    interval: Duration,
    call: impl Fn() -> F,
    mut is_worth_it: impl FnMut(&CallError) -> bool,
) -> Result<T, CallError>
where
    F: Future<Output = Result<T, CallError>>,
{
    loop {
        match call().await {
            Err(error) if is_worth_it(&error) => sleep(interval).await,
            ended => return ended,
        }
    }
}

/// Like [`repeat`], for attempts that share a deadline. Returns the [more informative](CallError::or_lasting)
/// of the last two errors.
pub(crate) async fn repeat_with_lasting_error<T, F>(
    interval: Duration,
    call: impl Fn() -> F,
    is_worth_it: impl Fn(&CallError) -> bool,
) -> Result<T, CallError>
where
    F: Future<Output = Result<T, CallError>>,
{
    let mut previous = None;
    let ended = repeat(interval, call, |error| {
        let retries = is_worth_it(error);
        if retries {
            previous = Some(error.clone());
        }
        retries
    })
    .await;
    ended.map_err(|last| last.or_lasting(previous))
}
