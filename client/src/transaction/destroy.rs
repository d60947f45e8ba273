//! Non-transactional removal of a range of keys.

use bytes::Bytes;
use tinykv_proto::kvrpcpb;

use super::{TransactionClient, TransactionError, convert};
use crate::ReadFrom;
use crate::error::{Doubt, Error};
use crate::range::Visit;
use crate::routing::{Point, Route};
use crate::walk::{Direction, Walk};

impl TransactionClient {
    /// Removes the keys in `start..end` with all their history. An empty bound means unbounded.
    /// This is not a transaction: the keys also disappear from older snapshots, and no other client
    /// may use the range meanwhile. It takes one call per region, regardless of the number of keys,
    /// and needs an `admin` grant on the range.
    ///
    /// # Errors
    /// Keys in the regions before the failed one remain removed. The error is undetermined if the
    /// failed region's keys may have been removed too.
    pub async fn destroy_range(
        &self,
        start: impl Into<Bytes>,
        end: impl Into<Bytes>,
    ) -> Result<(), TransactionError> {
        let cluster = &*self.cluster;
        let keyspace = cluster.keyspace();
        let (lower, upper) = (
            keyspace.add_prefix(&start.into()),
            keyspace.add_prefix_to_end(&end.into()),
        );
        let mut destruction = RangeRemoval {
            walk: Walk::new(Direction::Forward, lower, upper),
            context: keyspace.context(),
            error: String::new(),
        };
        while destruction.point().is_some() {
            let deadline = cluster.deadline();
            let removed = cluster
                .driver
                .visit_next(ReadFrom::Leader, &mut destruction, deadline)
                .await;
            removed.map_err(maybe_undetermined)?;
            if !destruction.error.is_empty() {
                let error = kvrpcpb::KeyError {
                    abort: destruction.error,
                    ..kvrpcpb::KeyError::default()
                };
                return Err(convert::refusal_from_proto(error).into());
            }
        }
        Ok(())
    }
}

/// Makes the error of a call undetermined if one of its attempts may have taken effect.
fn maybe_undetermined(error: Error) -> Error {
    match error {
        Error::DefinitelyNot { reason, story }
            if !story.is_conclusive && !story.attempts().is_empty() =>
        {
            let cause = reason.to_string();
            let doubt = Doubt::ConnectionLost { cause };
            Error::Undetermined { doubt, story }
        }
        error => error,
    }
}

/// The progress of a range removal.
#[derive(Debug)]
struct RangeRemoval {
    walk: Walk,
    context: kvrpcpb::Context,
    /// A store's error message; empty if there is none.
    error: String,
}

impl Visit for RangeRemoval {
    type Request = kvrpcpb::DeleteRangeRequest;

    fn point(&self) -> Option<Point> {
        self.walk.next_point()
    }

    fn request(&self, route: &Route) -> kvrpcpb::DeleteRangeRequest {
        let (start_key, end_key) = self.walk.rest_in(route);
        kvrpcpb::DeleteRangeRequest {
            context: Some(self.context.clone()),
            start_key,
            end_key,
            notify_only: false,
        }
    }

    fn on_answer(&mut self, route: &Route, answer: kvrpcpb::DeleteRangeResponse) {
        if answer.error.is_empty() {
            self.walk.finish_region(route)
        } else {
            self.error = answer.error;
        }
    }
}
