//! The request and response of a call, behind a trait object.
//!
//! The retry loop and the exchange with a store are the same for all kinds of request. They work
//! on [`Messages`], so they are compiled once.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use prost::Message;
use tinykv_proto::{batch, kvrpcpb};
use tinykv_tls::Channel;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use super::batch_stream::{OpenStream, REQUEST_BYTES_MAX};
use super::connections::Connections;
use super::rpc::{MakeRequest, Rpc};
use super::task::spawn_part;
use super::upload_window::Turn;
use crate::ReadFrom;
use crate::error::Error;
use crate::retry::{Failure, Target};
use crate::route_fallback::InProcess;
use crate::routing::StoreId;
use crate::simulation::Host;
use crate::wire::check_response;

/// The transport of a unary call.
pub(super) enum Transport<'a> {
    /// A connection to a store, and the wait of a large request for room on it.
    Channel(Channel, Option<Turn>),
    /// The store of this process.
    InProcess(&'a InProcess),
}

/// Builds the request of each attempt, and keeps the response that ends the call.
pub(super) trait Messages: Send {
    /// Returns the connections to use instead of those of ordinary calls. They have no batch streams.
    fn pool(&self) -> Option<Arc<Connections>> {
        None
    }

    /// Returns how long the store may deliberately hold an attempt. It extends the time limits.
    fn wait_max(&self, _target: &Target) -> Duration {
        Duration::ZERO
    }

    /// Returns how long a read may outlast the call's deadline while its store works on it. With `None`,
    /// each attempt ends at its own timeout, which suits a request that waits on purpose.
    fn overtime(&self) -> Option<Duration> {
        None
    }

    /// Returns the replica that should serve the call if it only reads.
    fn read_from(&self) -> ReadFrom {
        ReadFrom::Leader
    }

    /// Returns the store whose replica should serve a linearizable read, whatever its distance.
    fn replica(&self) -> Option<StoreId> {
        None
    }

    /// Builds the request of the next attempt. An error ends the call.
    fn prepare(&mut self, target: &Target, context: kvrpcpb::Context) -> Result<(), Error>;

    /// Returns the size of the prepared request, or 0 if it is exempt from the upload window.
    fn upload_bytes(&self) -> usize {
        0
    }

    /// Returns the prepared request as a command, if it may be sent on this stream.
    fn as_command(&mut self, _stream: &OpenStream) -> Option<&mut dyn Command> {
        None
    }

    /// Sends the prepared request as a unary call and keeps its response. The inner error is a
    /// failure that the response reports.
    fn send<'a>(
        &'a mut self,
        via: Transport<'a>,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Result<(), Failure>, Status>>;

    /// Sends the prepared request in the simulator and keeps its response.
    fn simulate<'a>(
        &'a mut self,
        host: &'a dyn Host,
        target: &'a Target,
    ) -> BoxFuture<'a, Result<(), Failure>>;
}

/// A prepared request for a batch stream.
pub(super) trait Command: Send {
    /// Appends the request to an encoded batch.
    fn encode(&mut self, id: u64, buffer: &mut Vec<u8>);

    /// Keeps its response, or returns why the attempt failed.
    fn on_response(&mut self, response: Bytes) -> Result<(), Failure>;
}

/// The messages of a call with requests of type `R`.
pub(super) struct MessagesOf<'a, R: Rpc> {
    make: MakeRequest<'a, R>,
    /// Set from [`Messages::prepare`] until it is sent.
    request: Option<R>,
    request_bytes: usize,
    /// The last response. It is boxed, because the room for a region error makes it large.
    response: Option<Box<R::Response>>,
    /// See [`Messages::overtime`].
    overtime: Option<Duration>,
    /// See [`Messages::read_from`].
    pub(super) read_from: ReadFrom,
    /// See [`Messages::replica`].
    pub(super) replica: Option<StoreId>,
    /// Returns whether the request may be sent on a stream.
    pub(super) may_share: fn(&OpenStream) -> bool,
}

impl<'a, R: Rpc> MessagesOf<'a, R> {
    pub(super) fn new(make: MakeRequest<'a, R>, overtime: Option<Duration>) -> MessagesOf<'a, R> {
        MessagesOf {
            make,
            request: None,
            request_bytes: 0,
            response: None,
            overtime,
            read_from: ReadFrom::Leader,
            replica: None,
            may_share: |_| true,
        }
    }

    /// Returns the response of a call that has succeeded.
    pub(super) fn into_response(self) -> Box<R::Response> {
        self.response.expect("a successful attempt has a response")
    }

    fn store_response(&mut self, response: R::Response) -> Result<(), Failure> {
        check_response::<R>(self.response.insert(Box::new(response)))
    }
}

impl<R: Rpc> Messages for MessagesOf<'_, R> {
    fn read_from(&self) -> ReadFrom {
        self.read_from
    }

    fn replica(&self) -> Option<StoreId> {
        self.replica
    }

    fn overtime(&self) -> Option<Duration> {
        self.overtime
    }

    fn prepare(&mut self, target: &Target, context: kvrpcpb::Context) -> Result<(), Error> {
        let request = self.request.insert((self.make)(target)?);
        request.set_context(context);
        self.request_bytes = request.encoded_len();
        Ok(())
    }

    fn upload_bytes(&self) -> usize {
        // A request that waits on purpose could fill the window of the one that it waits for.
        self.overtime.map_or(0, |_| self.request_bytes)
    }

    fn as_command(&mut self, stream: &OpenStream) -> Option<&mut dyn Command> {
        let fits = R::KIND.is_some() && self.request_bytes <= REQUEST_BYTES_MAX;
        (fits && (self.may_share)(stream)).then_some(self)
    }

    fn send<'a>(
        &'a mut self,
        via: Transport<'a>,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Result<(), Failure>, Status>> {
        let request = self.request.take().expect("it is prepared first");
        let sent = send_unary(request, via, timeout);
        Box::pin(async move { Ok(self.store_response(sent.await?.into_inner())) })
    }

    fn simulate<'a>(
        &'a mut self,
        host: &'a dyn Host,
        target: &'a Target,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        let request = self.request.take().expect("it is prepared first");
        Box::pin(async move {
            let response = match request.into_command() {
                Ok(command) => R::from_command(host.send(target, command).await?),
                Err(request) => host
                    .send_unary(target, Box::new(request))
                    .await?
                    .downcast()
                    .ok()
                    .map(|it| *it),
            };
            self.store_response(response.expect("the type of its request's response"))
        })
    }
}

impl<R: Rpc> Command for MessagesOf<'_, R> {
    fn encode(&mut self, id: u64, buffer: &mut Vec<u8>) {
        let (request, kind) = self
            .request
            .as_ref()
            .zip(R::KIND)
            .expect("it is a prepared command");
        batch::begin_call(buffer, id, kind, self.request_bytes);
        request.encode_raw(buffer);
        self.request = None;
    }

    fn on_response(&mut self, response: Bytes) -> Result<(), Failure> {
        let lost = |cause: &dyn ToString| Failure::Lost {
            cause: cause.to_string(),
        };
        let encoded = R::KIND.and_then(|kind| batch::unwrap_call(response, kind));
        let encoded = encoded.ok_or_else(|| lost(&"the answer is to another kind of request"))?;
        let response = self.response.insert(Box::default());
        response.merge(encoded).map_err(|error| lost(&error))?;
        check_response::<R>(response)
    }
}

/// Sends a request as a unary call. On a connection, a task starts that at once: an unread response would
/// otherwise occupy the flow-control window of all calls.
pub(super) fn send_unary<R: Rpc>(
    request: R,
    via: Transport<'_>,
    timeout: Duration,
) -> BoxFuture<'_, Result<Response<R::Response>, Status>> {
    let mut request = Request::new(request);
    match via {
        Transport::Channel(channel, turn) => {
            let deadline = Instant::now() + timeout;
            let task = spawn_part(Box::pin(async move {
                let _room = match turn {
                    Some(turn) => Some(turn.await.ok_or_else(|| Status::cancelled("unsent"))?),
                    None => None,
                };
                request.set_timeout(deadline.saturating_duration_since(Instant::now()));
                R::unary(channel, request).await
            }));
            let stopped = |_| Err(Status::cancelled("the runtime has stopped"));
            task.map(move |it| it.unwrap_or_else(stopped)).boxed()
        }
        Transport::InProcess(InProcess::Service(store)) => {
            request.set_timeout(timeout);
            R::within(store.clone(), request).boxed()
        }
        Transport::InProcess(InProcess::Direct(store)) => {
            // A direct call needs no header, because its context has the timeout. There, 0 ms means none.
            if timeout.as_millis() == 0 {
                request.set_timeout(timeout);
            }
            R::direct(store, request)
        }
    }
}
