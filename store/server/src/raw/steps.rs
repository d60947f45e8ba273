//! Single-region transactions. One that only reads a single value is served as an ordinary read;
//! all others become log entries.

use std::time::Duration;

use bytes::Bytes;
use tinykv_command::transaction::{StepOutcome, Transacted, Transaction};
use tinykv_command::value::{PlacementTime, StoredValue};
use tinykv_command::{Operation, Reply};
use tinykv_machine::limits::Refused;
use tinykv_machine::raw::plan;
use tinykv_proto::kvrpcpb::ApiVersion;
use tinykv_proto::store as pb;

use super::RawService;
use crate::serve::Failed;
use crate::serve::call::{Call, Destination};
use crate::serve::request;

impl Call for pb::RawTransactRequest {
    type Service = RawService;

    async fn carry_out(
        self,
        calls: &RawService,
        deadline: Duration,
    ) -> Result<pb::RawTransactResponse, Failed> {
        let mut context = self.context.unwrap_or_default();
        if self.has_keyspaces {
            context.set_api_version(ApiVersion::V2);
        }
        let to = Destination::new(Some(&context), "", deadline)?;
        let outcome = calls.transact(&to, request::steps(&self.command)?).await?;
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
        transaction: Transaction,
    ) -> Result<Transacted, Failed> {
        if let (true, [], [step]) = (
            transaction.only_reads(),
            &transaction.expected[..],
            &transaction.steps[..],
        ) {
            let found = self.get(to, step.key.clone()).await?;
            return Ok(read(found, step.tells_payload));
        }
        let in_force = self.shared.cluster.cluster_version();
        let mut operation = plan::transaction(to.space, transaction)?;
        if in_force < Operation::TRANSACTION_FROM {
            operation = plan::swap_of(&operation).ok_or(Refused::ClusterVersion {
                needed: Operation::TRANSACTION_FROM,
                in_force,
            })?;
        }
        match self.change(to, operation).await? {
            Reply::Transacted(transacted) => Ok(transacted),
            Reply::Swapped {
                succeeded,
                previous,
            } => Ok(swapped(succeeded, previous.is_some())),
            _ => unreachable!("a transaction is answered by its outcome"),
        }
    }
}

/// Builds the outcome of a transaction that reads one value.
fn read(found: Option<(StoredValue, PlacementTime)>, tells_payload: bool) -> Transacted {
    let (mut previous, now) = found.unzip();
    let mut left = 0;
    if let (Some(value), Some(now)) = (&mut previous, now) {
        left = value.expires_at.map_or(0, |at| at.0.saturating_sub(now.0));
        if !tells_payload {
            value.payload = Bytes::new();
        }
    }
    Transacted::Done(vec![Ok(StepOutcome {
        done: true,
        previous,
        number: i64::try_from(left).unwrap_or(i64::MAX),
        text: Bytes::new(),
    })])
}

/// Builds the outcome of a transaction that was executed as a compare-and-swap, without the
/// payload.
fn swapped(done: bool, existed: bool) -> Transacted {
    let previous = StoredValue {
        expires_at: None,
        payload: Bytes::new(),
    };
    Transacted::Done(vec![Ok(StepOutcome {
        done,
        previous: existed.then_some(previous),
        number: 0,
        text: Bytes::new(),
    })])
}
