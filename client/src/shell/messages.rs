//! The request and response of a call, behind a trait object.
//!
//! The retry loop and the exchange with a store are the same for all kinds of request. They work
//! on [`Messages`], so they are compiled once.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tinykv_proto::kvrpcpb;
use tinykv_proto::tikvpb::batch_commands_request::request::Cmd as Asked;
use tinykv_proto::tikvpb::batch_commands_response::response::Cmd as Answer;
use tinykv_tls::Channel;
use tonic::{Request, Response, Status};

use super::batch_stream::{OpenStream, REQUEST_BYTES_MAX};
use super::connections::Connections;
use super::rpc::{MakeRequest, Rpc};
use crate::ReadFrom;
use crate::error::Error;
use crate::retry::{Failure, Target};
use crate::route_fallback::InProcess;
use crate::simulation::Host;
use crate::wire::verdict;

/// The transport of a unary call.
pub(super) enum Transport<'a> {
    /// A connection to a store.
    Channel(Channel),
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

    /// Builds the request of the next attempt. An error ends the call.
    fn prepare(&mut self, target: &Target, context: kvrpcpb::Context) -> Result<(), Error>;

    /// Returns the size of the prepared request, or 0 if it is exempt from the upload window.
    fn upload_bytes(&self) -> usize {
        0
    }

    /// Returns whether the request may be sent on this stream.
    fn may_share(&self, _stream: &OpenStream) -> bool {
        true
    }

    /// Takes the prepared request as a command for a batch stream, if it can be sent as one.
    fn take_command(&mut self) -> Option<Asked>;

    /// Keeps the response to that command, or returns why the attempt failed.
    fn on_command_answered(&mut self, answer: Answer) -> Result<(), Failure>;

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

/// The messages of a call with requests of type `R`.
pub(super) struct MessagesOf<'a, R: Rpc> {
    make: MakeRequest<'a, R>,
    /// Set from [`Messages::prepare`] until it is sent.
    request: Option<R>,
    /// Set once an attempt has succeeded.
    response: Option<R::Response>,
    /// See [`Messages::overtime`].
    overtime: Option<Duration>,
    /// See [`Messages::read_from`].
    pub(super) read_from: ReadFrom,
    /// See [`Messages::may_share`].
    pub(super) may_share: fn(&OpenStream) -> bool,
}

impl<'a, R: Rpc> MessagesOf<'a, R> {
    pub(super) fn new(make: MakeRequest<'a, R>, overtime: Option<Duration>) -> MessagesOf<'a, R> {
        MessagesOf {
            make,
            request: None,
            response: None,
            overtime,
            read_from: ReadFrom::Leader,
            may_share: |_| true,
        }
    }

    /// Returns the response of a call that has succeeded.
    pub(super) fn into_response(self) -> R::Response {
        self.response.expect("a successful attempt has a response")
    }

    fn store_response(&mut self, response: R::Response) -> Result<(), Failure> {
        self.response = Some(verdict::<R>(response)?);
        Ok(())
    }
}

impl<R: Rpc> Messages for MessagesOf<'_, R> {
    fn read_from(&self) -> ReadFrom {
        self.read_from
    }

    fn overtime(&self) -> Option<Duration> {
        self.overtime
    }

    fn prepare(&mut self, target: &Target, context: kvrpcpb::Context) -> Result<(), Error> {
        let request = self.request.insert((self.make)(target)?);
        request.set_context(context);
        Ok(())
    }

    fn upload_bytes(&self) -> usize {
        // A request that waits on purpose could fill the window of the one that it waits for.
        let counted = self.request.as_ref().filter(|_| self.overtime.is_some());
        counted.map_or(0, R::encoded_len)
    }

    fn may_share(&self, stream: &OpenStream) -> bool {
        (self.may_share)(stream)
    }

    fn take_command(&mut self) -> Option<Asked> {
        let fits = |request: &mut R| request.encoded_len() <= REQUEST_BYTES_MAX;
        match self.request.take_if(fits)?.into_command() {
            Ok(asked) => Some(asked),
            Err(unsuited) => {
                self.request = Some(unsuited);
                None
            }
        }
    }

    fn on_command_answered(&mut self, answer: Answer) -> Result<(), Failure> {
        match R::from_command(answer) {
            Some(response) => self.store_response(response),
            None => Err(Failure::Lost {
                cause: "the answer is to another kind of request".to_owned(),
            }),
        }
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
        if let Some(command) = self.take_command() {
            return simulate_command(self, host.send(target, command));
        }
        let request = self.request.take().expect("it is prepared first");
        let sent = host.send_unary(target, Box::new(request));
        Box::pin(sent.map(|it| {
            self.store_response(*it?.downcast().expect("the type of its request's response"))
        }))
    }
}

/// Sends a request as a unary call.
pub(super) fn send_unary<R: Rpc>(
    request: R,
    via: Transport<'_>,
    timeout: Duration,
) -> BoxFuture<'_, Result<Response<R::Response>, Status>> {
    let mut request = Request::new(request);
    // A direct call needs no header, because its context has the timeout. There, 0 ms means none.
    if !matches!(via, Transport::InProcess(InProcess::Direct(_))) || timeout.as_millis() == 0 {
        request.set_timeout(timeout);
    }
    match via {
        Transport::Channel(channel) => R::unary(channel, request).boxed(),
        Transport::InProcess(InProcess::Service(store)) => {
            R::within(store.clone(), request).boxed()
        }
        Transport::InProcess(InProcess::Direct(store)) => R::direct(store, request),
    }
}

fn simulate_command<'a>(
    messages: &'a mut dyn Messages,
    sent: BoxFuture<'a, Result<Answer, Failure>>,
) -> BoxFuture<'a, Result<(), Failure>> {
    Box::pin(sent.map(|answer| messages.on_command_answered(answer?)))
}
