//! The properties of each request that this client sends to stores.

use prost::Message;
use tinykv_proto::errorpb;
use tinykv_proto::kvrpcpb::{self, KvPair};
use tinykv_proto::{feed, store};

use crate::error::Conflict;
use crate::retry::Access;

/// A request to a store.
pub trait Ask: Message + 'static {
    /// The response type.
    type Response: Message + Default;

    /// Whether the request may be repeated.
    const ACCESS: Access;

    /// Sets the context, which names the target region.
    fn set_context(&mut self, context: kvrpcpb::Context);

    /// Takes the region error out of a response.
    fn region_error(response: &mut Self::Response) -> Option<errorpb::Error>;

    /// Returns the store's message if it rejected the request.
    fn refusal(response: &Self::Response) -> Option<String>;

    /// Returns the conflict with the stored value, if any.
    fn conflict(_response: &Self::Response) -> Option<Conflict> {
        None
    }

    /// Returns the number of keys at the end of the request that the store left out of a full response.
    fn keys_left(_response: &Self::Response) -> usize {
        0
    }
}

/// Returns a response's error string unless it is empty.
pub(super) fn error_text(error: &str) -> Option<String> {
    (!error.is_empty()).then(|| error.to_owned())
}

/// Converts a store's conflict code. For a code that this client does not know, the response's
/// error string decides.
fn conflict(told: store::Conflict) -> Option<Conflict> {
    match told {
        store::Conflict::None => None,
        store::Conflict::NotAnInteger => Some(Conflict::NotAnInteger),
        store::Conflict::Overflow => Some(Conflict::Overflow),
        store::Conflict::TooLong => Some(Conflict::TooLong),
    }
}

/// Returns the error of a response that reports it in one of its pairs.
fn error_in_pairs(pairs: &[KvPair]) -> Option<String> {
    let error = pairs.iter().find_map(|pair| pair.error.as_ref())?;
    Some(if error.abort.is_empty() {
        error.retryable.clone()
    } else {
        error.abort.clone()
    })
}

macro_rules! ask {
    ($request:ty, $response:ty, $access:ident, $refusal:expr $(, conflict: $conflict:ident)? $(, partial: $left:ident)?) => {
        impl Ask for $request {
            type Response = $response;

            const ACCESS: Access = Access::$access;

            fn set_context(&mut self, mut context: kvrpcpb::Context) {
                if let Some(own) = &self.context {
                    context.disk_full_opt = own.disk_full_opt;
                }
                self.context = Some(context);
            }

            fn region_error(response: &mut $response) -> Option<errorpb::Error> {
                response.region_error.take()
            }

            fn refusal(response: &$response) -> Option<String> {
                let refusal: fn(&$response) -> Option<String> = $refusal;
                refusal(response)
            }

            $(
                fn $conflict(response: &$response) -> Option<Conflict> {
                    conflict(response.conflict())
                }
            )?

            $(
                fn keys_left(response: &$response) -> usize {
                    response.$left as usize
                }
            )?
        }
    };
}

ask!(
    kvrpcpb::RawGetRequest,
    kvrpcpb::RawGetResponse,
    Read,
    |it| error_text(&it.error)
);
ask!(
    kvrpcpb::RawBatchGetRequest,
    kvrpcpb::RawBatchGetResponse,
    Read,
    |it| error_in_pairs(&it.pairs),
    partial: keys_left
);
ask!(
    kvrpcpb::RawScanRequest,
    kvrpcpb::RawScanResponse,
    Read,
    |it| error_in_pairs(&it.kvs)
);
ask!(
    store::RawCountRequest,
    store::RawCountResponse,
    Read,
    |it| error_text(&it.error)
);
ask!(
    kvrpcpb::RawPutRequest,
    kvrpcpb::RawPutResponse,
    Write,
    |it| error_text(&it.error)
);
ask!(
    kvrpcpb::RawBatchPutRequest,
    kvrpcpb::RawBatchPutResponse,
    Write,
    |it| error_text(&it.error)
);
ask!(
    kvrpcpb::RawDeleteRequest,
    kvrpcpb::RawDeleteResponse,
    Write,
    |it| error_text(&it.error)
);
ask!(
    kvrpcpb::RawBatchDeleteRequest,
    kvrpcpb::RawBatchDeleteResponse,
    Write,
    |it| error_text(&it.error)
);
ask!(
    kvrpcpb::RawDeleteRangeRequest,
    kvrpcpb::RawDeleteRangeResponse,
    Write,
    |it| error_text(&it.error)
);
ask!(
    kvrpcpb::RawCasRequest,
    kvrpcpb::RawCasResponse,
    Write,
    |it| error_text(&it.error)
);
ask!(
    kvrpcpb::RawChecksumRequest,
    kvrpcpb::RawChecksumResponse,
    Read,
    |it| error_text(&it.error)
);
ask!(
    store::RawGetExpiryRequest,
    store::RawGetExpiryResponse,
    Read,
    |it| error_text(&it.error)
);
ask!(store::RawIncrementRequest, store::RawIncrementResponse, Write, |it| error_text(&it.error), conflict: conflict);
ask!(store::RawAppendRequest, store::RawAppendResponse, Write, |it| error_text(&it.error), conflict: conflict);
ask!(
    store::RawPutIfRequest,
    store::RawPutIfResponse,
    Write,
    |it| error_text(&it.error)
);
ask!(
    store::RawRemoveRequest,
    store::RawRemoveResponse,
    Write,
    |it| error_text(&it.error)
);
ask!(
    store::RawTransactRequest,
    store::RawTransactResponse,
    Write,
    |it| error_text(&it.error)
);
ask!(
    store::RawExpireRequest,
    store::RawExpireResponse,
    Write,
    |it| error_text(&it.error)
);
ask!(
    store::RawWriteRequest,
    store::RawWriteResponse,
    Write,
    |it| error_text(&it.error)
);
// This request is idempotent, so it is retried like a read.
ask!(
    store::RawLockingRequest,
    store::RawLockingResponse,
    Read,
    |it| error_text(&it.error)
);
ask!(
    store::RawReadStoredRequest,
    store::RawReadStoredResponse,
    Read,
    |it| error_text(&it.error)
);
ask!(
    store::RawValidateRequest,
    store::RawValidateResponse,
    Read,
    |it| error_text(&it.error)
);
ask!(
    store::RawUnitsRequest,
    store::RawUnitsResponse,
    Write,
    |it| error_text(&it.error)
);
ask!(feed::ReadFeedRequest, feed::ReadFeedResponse, Read, |it| {
    error_text(&it.error)
});

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routing_keeps_the_permission_to_use_a_full_disk() {
        let context = Some(kvrpcpb::Context {
            disk_full_opt: kvrpcpb::DiskFullOpt::AllowedOnAlmostFull.into(),
            ..kvrpcpb::Context::default()
        });
        let mut request = store::RawLockingRequest {
            context: context.clone(),
            ..store::RawLockingRequest::default()
        };
        request.set_context(kvrpcpb::Context::default());
        assert_eq!(request.context, context);
    }
}
