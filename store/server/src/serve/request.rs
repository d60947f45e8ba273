//! Interprets the fields of requests that both the access check and the execution read.
//!
//! Both use these functions, so a grant is checked for exactly the keys that the request touches.

use bytes::Bytes;
use tinykv_command::steps::StepList;
use tinykv_command::{Command, CommandError, Operation};
use tinykv_machine::limits::RequestError;
use tinykv_machine::raw::read::Order;
use tinykv_proto::kvrpcpb as pb;

pub(crate) fn scan_order(reverse: bool) -> Order {
    if reverse {
        Order::Reverse
    } else {
        Order::Forward
    }
}

/// Completes the ranges of a batch scan. As in TiKV, a range without an end extends to the start of
/// the next range, if that is further along in scan order.
pub(crate) fn complete_ranges(ranges: &[pb::KeyRange], order: Order) -> Vec<pb::KeyRange> {
    let is_ahead = |next: &Bytes, start: &Bytes| match order {
        Order::Forward => next > start,
        Order::Reverse => !next.is_empty() && (start.is_empty() || next < start),
    };
    let next = ranges.iter().skip(1).map(|range| range.start_key.clone());
    let next = next.chain([Bytes::new()]);
    let ranges = ranges.iter().zip(next).map(|(range, next)| pb::KeyRange {
        start_key: range.start_key.clone(),
        end_key: if range.end_key.is_empty() && is_ahead(&next, &range.start_key) {
            next
        } else {
            range.end_key.clone()
        },
    });
    ranges.collect()
}

/// Decodes a request's transaction.
pub(crate) fn decode_steps(command: &Bytes) -> Result<StepList, RequestError> {
    match Command::decode_request(command).map_err(RequestError::Malformed)? {
        Command {
            operation: Operation::Steps(list),
            ..
        } => Ok(list),
        _ => Err(RequestError::Malformed(CommandError::Operation(0))),
    }
}
