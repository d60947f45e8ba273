//! Change feeds: serves pages of the journals of watched regions.
//!
//! A watcher pulls pages from its own cursors, so the store keeps nothing for it between reads. `follow`
//! serves a page from the local replica, without a confirmation, which lets an idle region hibernate. At the
//! journal's end, a read waits on its `tail`. Reads that make a claim about the present are `confirmed`.
//!
//! Reads renew a journal. `upkeep` trims it and ends it, and `locks` finishes the transactions of dead
//! clients in it. `live` streams the writes from now on, without a journal, for clusters that keep none.

mod buffer;
mod confirmed;
mod convert;
mod follow;
pub(crate) mod live;
pub(crate) mod locks;
mod metrics;
mod tail;
pub(crate) mod upkeep;
mod waiters;

use std::collections::BTreeMap;
use std::future::ready;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use tinykv_access::Level;
use tinykv_command::Operation;
use tinykv_command::archive::CLOSED_REASON;
use tinykv_command::journal::{Family, JournalCommand, Span};
use tinykv_command::value::PlacementTime;
use tinykv_keys::KeyView;
use tinykv_machine::journal::retention::{Limits, Retention};
use tinykv_mutants::{Mutant, planted};
use tinykv_process::security::{Denial, Session};
use tinykv_proto::feed::ending::Reason;
use tinykv_proto::feed::{self as pb, ReadFeedRequest, ReadFeedResponse};
use tinykv_proto::kvrpcpb::Context;
use tinykv_raft::GroupId;
use tonic::{Request, Response, Status};

use crate::context::background::published_state;
use crate::context::feeds::FeedState;
use crate::context::platform::PlatformFuture;
use crate::mvcc::MvccService;
use crate::serve::access::Authorize;
use crate::serve::call::{self, Call, Destination, Message, Service};
use crate::serve::routing::RegionError;
use crate::serve::{Calls, ServeError, deadline};
use convert::{Read, end_response};
use metrics::Metrics;

pub use tail::Tails;

/// Maximum number of reads in progress. Further ones are refused as busy.
const READS_MAX: i64 = 50_000;

/// Serves change feeds.
#[derive(Clone)]
pub struct FeedService {
    mvcc: MvccService,
    state: Arc<State>,
}

struct State {
    cluster: Arc<FeedState>,
    tails: Arc<Tails>,
    /// The ages of records as of the last upkeep, from which the lag of watchers is measured.
    ages: Mutex<BTreeMap<GroupId, Arc<Retention>>>,
    metrics: Metrics,
}

impl FeedService {
    pub(crate) fn new(
        mvcc: MvccService,
        cluster: Arc<FeedState>,
        tails: Arc<Tails>,
    ) -> FeedService {
        let state = State {
            cluster,
            tails,
            ages: Mutex::default(),
            metrics: Metrics::default(),
        };
        FeedService {
            mvcc,
            state: Arc::new(state),
        }
    }

    pub(crate) fn register_metrics(&self, registry: &mut Registry) {
        self.state.metrics.register(registry);
    }

    /// Serves a gRPC call. The future of [`call::serve`] holds several copies of its request, which would
    /// be a third of the memory of a waiting read.
    pub(crate) fn serve_grpc(
        &self,
        mut request: Request<ReadFeedRequest>,
    ) -> PlatformFuture<'static, Result<Response<ReadFeedResponse>, Status>> {
        let execution_ms = call::execution_ms(request.get_ref().context());
        let deadline = self.deadline(deadline::request_timeout(request.metadata(), execution_ms));
        let service = self.on_behalf_of(request.extensions_mut().remove());
        if let Err(denial) = service.authorize(request.get_ref()) {
            return Box::pin(ready(Err(denial.into())));
        }
        let key_view = request.get_ref().key_view();
        let respond = move |outcome: Result<ReadFeedResponse, ServeError>| {
            let response = outcome.or_else(|failed| failed.into_fields(key_view).map(Into::into));
            response.map(Response::new)
        };
        match parse(request.into_inner(), deadline) {
            Ok((to, family, read)) => {
                Box::pin(async move { respond(service.answer(&to, family, read).await) })
            }
            Err(failed) => Box::pin(ready(respond(Err(failed)))),
        }
    }

    /// Serves a read if the caller may read its keys.
    async fn answer(
        &self,
        to: &Destination,
        family: Family,
        read: Read,
    ) -> Result<ReadFeedResponse, ServeError> {
        let span = read.span();
        if let Some(denial) = self.denial(family, &span) {
            return Ok(denial);
        }
        // A read may wait for long, and ends with its grant. The box keeps this future small.
        let denied = self
            .restricted_session()
            .map(|it| Box::pin(it.await_denial(|it| check_grant(it, family, &span))));
        let served = tokio::select! {
            biased;
            served = self.serve(to, family, read) => served,
            Some(denial) = OptionFuture::from(denied) => return Ok(self.refuse(denial)),
        };
        let mut response = match served {
            Err(ServeError::Region(error)) if error == RegionError::CLOSED => {
                return Ok(end_response(Reason::Closed, CLOSED_REASON.to_owned()));
            }
            // A missed deadline must not end the watch.
            Err(ServeError::Region(RegionError::Refused { reason })) => return Err(busy(reason)),
            served => served?,
        };
        response.time_ms = self.time().0;
        // The grant may have been revoked during the wait (W6).
        let response = self.denial(family, &span).unwrap_or(response);
        self.state.metrics.on_response(&response);
        Ok(response)
    }

    /// Returns the response for a caller that may not read the whole range.
    fn denial(&self, family: Family, span: &Span) -> Option<ReadFeedResponse> {
        let denial = check_grant(self.restricted_session()?, family, span).err()?;
        Some(self.refuse(denial))
    }

    /// Returns the caller, unless this store has no users.
    fn restricted_session(&self) -> Option<&Session> {
        self.session().filter(|it| it.guard().has_tls())
    }

    /// Records a denial, and returns the response that ends the watch.
    fn refuse(&self, denial: Denial) -> ReadFeedResponse {
        let response = end_response(Reason::Denied, denial.to_string());
        if let Some(session) = self.session() {
            session.record_denial(ReadFeedRequest::NAME, denial);
        }
        response
    }

    async fn serve(
        &self,
        to: &Destination,
        family: Family,
        read: Read,
    ) -> Result<ReadFeedResponse, ServeError> {
        let limits = self
            .state
            .cluster
            .limits()
            .filter(|_| self.time() > PlacementTime(0));
        let limits = limits.ok_or(busy("the store does not know the cluster's settings yet"))?;
        if limits.keep.is_zero() {
            return Ok(end_response(
                Reason::Disabled,
                "watch_keep_ms is 0".to_owned(),
            ));
        }
        let reading = self.state.metrics.start_read(READS_MAX);
        let _reading = reading.ok_or(busy("the store has reached its limit of watchers"))?;
        // Only a waiting read is common, so the others must not enlarge this future.
        match read {
            Read::Open { span, key } => Box::pin(self.open(to, family, span, key, limits)).await,
            Read::LongValue { key, start } => Box::pin(self.long_value(to, key, start)).await,
            Read::Follow {
                page,
                wait,
                confirm,
            } => {
                self.follow(to, page, (!confirm).then_some(wait), limits)
                    .await
            }
        }
    }

    /// Ensures that the region's journal lasts for at least `limits.keep`.
    async fn renew(
        &self,
        to: &Destination,
        family: Family,
        limits: Limits,
    ) -> Result<(), ServeError> {
        let renewed =
            published_state(&*self.check_local_leader(&to.target)?).renewed[family as usize];
        let (now, interval_ms) = (self.time(), limits.renewal_interval().as_millis() as u64);
        if renewed == PlacementTime(0) || renewed.plus_ms(interval_ms) <= now {
            let renew = Operation::Journal(Box::new(JournalCommand::Renew(family)));
            match Box::pin(self.write(&to.target, renew, now, to.deadline)).await {
                // A renewal may be repeated.
                Err(ServeError::Region(RegionError::Undetermined { reason })) => {
                    return Err(busy(reason));
                }
                written => written?,
            };
        }
        Ok(())
    }
}

impl Call for ReadFeedRequest {
    type Service = FeedService;
    const IS_TIMED: bool = false;

    async fn execute(
        self,
        service: &FeedService,
        deadline: Duration,
    ) -> Result<ReadFeedResponse, ServeError> {
        let (to, family, read) = parse(self, deadline)?;
        service.answer(&to, family, read).await
    }
}

impl Message for ReadFeedRequest {
    type Response = ReadFeedResponse;

    fn context(&self) -> Option<&Context> {
        self.context.as_ref()
    }

    fn key_view(&self) -> KeyView {
        match self.family() {
            pb::Family::Raw => KeyView::Raw,
            pb::Family::Transactional => KeyView::Encoded,
        }
    }
}

impl Service for FeedService {
    fn calls(&self) -> &Calls {
        &self.mvcc
    }

    fn on_behalf_of(&self, session: Option<Session>) -> FeedService {
        FeedService {
            mvcc: self.mvcc.on_behalf_of(session),
            state: Arc::clone(&self.state),
        }
    }
}

impl Deref for FeedService {
    type Target = Calls;

    fn deref(&self) -> &Calls {
        &self.mvcc
    }
}

fn check_grant(session: &Session, family: Family, span: &Span) -> Result<(), Denial> {
    let family = match family {
        Family::Raw => tinykv_access::Family::Raw,
        Family::Transactional => tinykv_access::Family::Transactional,
    };
    if planted(Mutant::FirstKeyGranted) {
        session.check_keys(Level::Read, family, [&span.start])
    } else {
        session.check_range(Level::Read, family, &span.start, &span.end)
    }
}

fn parse(
    request: ReadFeedRequest,
    deadline: Duration,
) -> Result<(Destination, Family, Read), ServeError> {
    let to = Destination::new(request.context.as_ref(), "", deadline)?;
    let (family, read) = convert::parse_request(request)?;
    Ok((to, family, read))
}

fn busy(reason: &'static str) -> ServeError {
    ServeError::Region(RegionError::Busy {
        reason,
        wait: Duration::from_millis(50),
    })
}
