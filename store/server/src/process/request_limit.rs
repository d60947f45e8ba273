//! Refuses large requests as busy while others take their share of the memory.

use prost::Message;
use tinykv_keys::KeyView;
use tinykv_process::connections::RequestLimit;
use tinykv_process::memory::Shares;
use tinykv_proto::footprint::Busy;
use tinykv_proto::kvrpcpb::RawPutResponse;

use crate::serve::ServeError;
use crate::serve::admission::Overload;

pub(super) fn request_limit(shares: &Shares) -> RequestLimit {
    let refusal = Busy::Response(refusal().into());
    RequestLimit::new(shares.request_bytes_max(), applies_to, refusal)
}

/// Returns whether an RPC is a client's call on a region. The commands of a coordinator are exempt, because
/// their transaction has been admitted.
fn applies_to(path: &str) -> bool {
    match path.rsplit_once('/') {
        Some(("/tikvpb.Tikv", method)) => method != "BatchCommands",
        Some(("/tinykv.store.Store", method)) => {
            method.starts_with("Raw") && method != "RawLocking"
        }
        _ => false,
    }
}

/// Returns a response with only a region error, which is field 1 in the response of each of those RPCs.
fn refusal() -> Vec<u8> {
    let fields = ServeError::from(Overload::Memory).into_fields(KeyView::Encoded);
    RawPutResponse::from(fields.expect("a response carries any region error")).encode_to_vec()
}
