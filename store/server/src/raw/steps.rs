//! Steps in one region. A list that only reads a single value is served as an ordinary read; all
//! others become log entries.

use std::time::Duration;

use bytes::Bytes;
use tinykv_command::Reply;
use tinykv_command::steps::{StepList, StepOutcome, StepsOutcome};
use tinykv_command::value::{PlacementTime, StoredValue};
use tinykv_machine::limits::RequestError;
use tinykv_machine::raw::plan;
use tinykv_machine::raw::read::Values;
use tinykv_proto::kvrpcpb::ApiVersion;
use tinykv_proto::store as pb;

use super::RawService;
use crate::serve::call::{Call, Destination};
use crate::serve::{ServeError, request};

impl Call for pb::RawTransactRequest {
    type Service = RawService;

    async fn execute(
        self,
        calls: &RawService,
        deadline: Duration,
    ) -> Result<pb::RawTransactResponse, ServeError> {
        let mut context = self.context.unwrap_or_default();
        if self.has_keyspaces {
            context.set_api_version(ApiVersion::V2);
        }
        let to = Destination::new(Some(&context), "", deadline)?;
        let mut list = request::decode_steps(&self.command)?;
        if self.ignores_expiries {
            list.ignore_expiries();
        }
        let outcome = calls.transact(&to, list).await?;
        Ok(pb::RawTransactResponse {
            outcome: outcome.encode(),
            ..pb::RawTransactResponse::default()
        })
    }
}

impl RawService {
    pub(crate) async fn transact(
        &self,
        to: &Destination,
        list: StepList,
    ) -> Result<StepsOutcome, ServeError> {
        if let (true, [], [step]) = (list.only_reads(), &list.expected[..], &list.steps[..]) {
            let values = if step.returns_payload {
                Values::Included
            } else {
                Values::Omitted
            };
            let found = self.get(to, step.key.clone(), values).await?;
            if let Some(head) = found.as_ref().and_then(|(value, _)| value.collection)
                && step.returns_payload
            {
                return Err(RequestError::WrongType(head.kind).into());
            }
            return Ok(read_outcome(found, step.returns_payload));
        }
        let operation = plan::steps(to.space, list)?;
        match self.execute_write(to, operation).await? {
            Reply::Steps(outcome) => Ok(outcome),
            _ => unreachable!("a transaction is answered by its outcome"),
        }
    }
}

/// Builds the outcome of a step list that reads one value.
fn read_outcome(
    found: Option<(StoredValue, PlacementTime)>,
    returns_payload: bool,
) -> StepsOutcome {
    let (mut previous, now) = found.unzip();
    let mut left = 0;
    if let (Some(value), Some(now)) = (&mut previous, now) {
        left = value.expires_at.map_or(0, |at| at.0.saturating_sub(now.0));
        if !returns_payload {
            value.payload = Bytes::new();
        }
    }
    StepsOutcome::Done(vec![Ok(StepOutcome {
        done: true,
        previous,
        number: i64::try_from(left).unwrap_or(i64::MAX),
        text: Bytes::new(),
    })])
}
