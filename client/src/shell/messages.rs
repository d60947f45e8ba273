//! The request and response of a call, behind a trait object.
//!
//! The retry loop and the exchange with a store are the same for all 34 kinds of request. They work
//! on [`Messages`], so they are compiled once.

use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tinykv_proto::kvrpcpb;
use tinykv_proto::tikvpb::batch_commands_request::request::Cmd as Asked;
use tinykv_proto::tikvpb::batch_commands_response::response::Cmd as Answer;
use tinykv_tls::Channel;
use tonic::{Request, Status};

use super::batch_stream::REQUEST_BYTES_MAX;
use super::rpc::{MakeRequest, Rpc};
use crate::error::Error;
use crate::retry::{Failure, Target};
use crate::route_fallback::InProcess;
use crate::wire::verdict;

/// The transport of a unary call.
pub(super) enum Via<'a> {
    /// A connection to a store.
    Channel(Channel),
    /// The store of this process.
    InProcess(&'a InProcess),
}

/// Builds the request of each attempt, and keeps the response that ends the call.
pub(super) trait Messages: Send {
    /// Builds the request of the next attempt. An error ends the call.
    fn prepare(&mut self, target: &Target, context: kvrpcpb::Context) -> Result<(), Error>;

    /// Takes the prepared request as a command for a batch stream, if it can be sent as one.
    fn take_command(&mut self) -> Option<Asked>;

    /// Keeps the response to that command, or returns why the attempt failed.
    fn on_command_answered(&mut self, answer: Answer) -> Result<(), Failure>;

    /// Sends the prepared request as a unary call and keeps its response. The inner error is a
    /// failure that the response reports.
    fn send<'a>(
        &'a mut self,
        via: Via<'a>,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Result<(), Failure>, Status>>;
}

/// The messages of a call with requests of type `R`.
pub(super) struct MessagesOf<'a, R: Rpc> {
    make: MakeRequest<'a, R>,
    /// Set from [`Messages::prepare`] until it is sent.
    request: Option<R>,
    /// Set once an attempt has succeeded.
    response: Option<R::Response>,
}

impl<'a, R: Rpc> MessagesOf<'a, R> {
    pub(super) fn new(make: MakeRequest<'a, R>) -> MessagesOf<'a, R> {
        MessagesOf {
            make,
            request: None,
            response: None,
        }
    }

    /// Returns the response of a call that has succeeded.
    pub(super) fn into_response(self) -> R::Response {
        self.response.expect("a successful attempt has a response")
    }

    fn keep(&mut self, response: R::Response) -> Result<(), Failure> {
        self.response = Some(verdict::<R>(response)?);
        Ok(())
    }
}

impl<R: Rpc> Messages for MessagesOf<'_, R> {
    fn prepare(&mut self, target: &Target, context: kvrpcpb::Context) -> Result<(), Error> {
        let request = self.request.insert((self.make)(target)?);
        request.set_context(context);
        Ok(())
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
            Some(response) => self.keep(response),
            None => Err(Failure::Lost {
                cause: "the answer is to another kind of request".to_owned(),
            }),
        }
    }

    fn send<'a>(
        &'a mut self,
        via: Via<'a>,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Result<(), Failure>, Status>> {
        let mut request = Request::new(self.request.take().expect("it is prepared first"));
        // A direct call needs no header, because its context has the timeout. There, 0 ms means none.
        if !matches!(via, Via::InProcess(InProcess::Direct(_))) || timeout.as_millis() == 0 {
            request.set_timeout(timeout);
        }
        let sent = match via {
            Via::Channel(channel) => R::unary(channel, request).boxed(),
            Via::InProcess(InProcess::Service(store)) => R::within(store.clone(), request).boxed(),
            Via::InProcess(InProcess::Direct(store)) => R::direct(store, request),
        };
        Box::pin(async move { Ok(self.keep(sent.await?.into_inner())) })
    }
}
