//! Requests to the placement driver as trait objects.
//!
//! [`Link`](super::Link) finds the leader and classifies failures in the same way for about forty
//! kinds of request. Erasing their types lets it be compiled once instead of once for each kind.

use std::any::{Any, TypeId};

use futures::future::BoxFuture;
use tinykv_proto::pdpb;
use tinykv_tls::Channel;
use tonic::{Request, Status};

use super::{CallError, Delivery, PlacementRequest};

/// The response to an [`AnyRequest`].
pub(super) type AnyResponse = Box<dyn Any + Send>;

/// A [`PlacementRequest`] of any type.
pub(super) trait AnyRequest: Sync {
    /// Returns the request's delivery guarantee.
    fn delivery(&self) -> Delivery;

    /// Returns whether this is the request for the members.
    fn lists_members(&self) -> bool;

    /// Sends a copy of the request with the header and the metadata of `envelope`. The inner error
    /// is a refusal in the response's header.
    fn send(
        &self,
        channel: Channel,
        envelope: Request<pdpb::RequestHeader>,
    ) -> BoxFuture<'static, Result<Result<AnyResponse, CallError>, Status>>;
}

impl<R: PlacementRequest> AnyRequest for R {
    fn delivery(&self) -> Delivery {
        R::DELIVERY
    }

    fn lists_members(&self) -> bool {
        TypeId::of::<R::Response>() == TypeId::of::<pdpb::GetMembersResponse>()
    }

    fn send(
        &self,
        channel: Channel,
        envelope: Request<pdpb::RequestHeader>,
    ) -> BoxFuture<'static, Result<Result<AnyResponse, CallError>, Status>> {
        let request = envelope.map(|header| {
            let mut message = self.clone();
            message.set_header(header);
            message
        });
        Box::pin(async {
            let response = <R as PlacementRequest>::send(channel, request).await?;
            let response = response.into_inner();
            Ok(match R::error(&response) {
                Some(error) => Err(CallError::Refused {
                    kind: error.r#type(),
                    message: error.message.clone(),
                }),
                None => Ok(Box::new(response) as AnyResponse),
            })
        })
    }
}

/// Returns the response to a request of type `R` as its own type.
pub(super) fn downcast<R: PlacementRequest>(response: AnyResponse) -> R::Response {
    *response
        .downcast()
        .expect("a request is answered by its own type of response")
}
