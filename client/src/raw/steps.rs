//! Steps on raw keys. Intended for stores, which know the encoding of the steps.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use thiserror::Error as ThisError;
use tinykv_command::steps::{StepList, StepsOutcome};
use tinykv_keys::RoutingKey;
use tinykv_proto::store::{RawTransactRequest, RawWriteRequest};

use super::RawClient;
use crate::error::Error;
use crate::retry::{Access, Target};
use crate::routing::Point;
use crate::{AttemptLog, Doubt};

/// The error of a step list that was not executed, or whose outcome is unknown.
#[derive(Clone, Debug, ThisError)]
pub enum StepsError {
    /// The call failed.
    #[error("{0}")]
    Call(#[from] Error),
    /// Two of the keys are in different regions; nothing was executed.
    #[error("two of the keys lie in different regions: `{}` and `{}`", .0[0].escape_ascii(), .0[1].escape_ascii())]
    Apart([Bytes; 2]),
}

/// A step list in the form in which stores forward it.
#[derive(Clone, Debug)]
pub struct EncodedSteps {
    /// The keys that the step list reads and writes; at least one.
    pub keys: BTreeSet<Bytes>,
    /// Whether the keys include their keyspace prefixes.
    pub has_keyspaces: bool,
    /// Whether the step list writes or only reads.
    pub access: Access,
    /// The encoded steps.
    pub command: Bytes,
}

impl EncodedSteps {
    /// Encodes steps whose keys have no keyspace.
    pub(crate) fn of(list: StepList) -> EncodedSteps {
        EncodedSteps {
            keys: list.keys().cloned().collect(),
            has_keyspaces: false,
            access: if list.only_reads() {
                Access::Read
            } else {
                Access::Write
            },
            command: list.encode(),
        }
    }

    /// Returns the routing key of a key.
    fn routing_key(&self, key: &Bytes) -> Bytes {
        if self.has_keyspaces {
            Bytes::from(RoutingKey::of_encoded(key).into_bytes())
        } else {
            key.clone()
        }
    }
}

/// The keys that a step list may combine.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Keys of any regions. Keys of several regions make a raw transaction.
    AnyRegions,
    /// Keys of one region that begin with the prefixes of their keyspaces.
    Keyspace,
}

/// Whether an expected value must also have its expected expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expiries {
    Compared,
    Ignored,
}

impl RawClient {
    /// Executes steps atomically. Every kind of step can be sent this way, so a new atomic command
    /// needs no RPC of its own.
    ///
    /// This is public only for TinyKV's own programs, because its types change with the log's format.
    #[doc(hidden)]
    pub async fn steps(&self, list: StepList, scope: Scope) -> Result<StepsOutcome, StepsError> {
        if list.keys().next().is_none() {
            return Ok(StepsOutcome::Done(Vec::new()));
        }
        let encoded = EncodedSteps {
            has_keyspaces: scope == Scope::Keyspace,
            ..EncodedSteps::of(list)
        };
        let outcome = match scope {
            Scope::AnyRegions => Box::pin(self.transact_anywhere(encoded)).await?,
            Scope::Keyspace => self.transact(encoded).await?,
        };
        Ok(StepsOutcome::decode(&outcome).map_err(|error| unreadable_outcome(&error))?)
    }

    /// Like [`RawClient::transact`], but keys without a keyspace may span regions.
    #[doc(hidden)]
    pub async fn transact_anywhere(&self, steps: EncodedSteps) -> Result<Bytes, StepsError> {
        self.transact_anywhere_until(steps, Expiries::Compared, self.deadline())
            .await
    }

    pub(super) async fn transact_anywhere_until(
        &self,
        steps: EncodedSteps,
        expiries: Expiries,
        deadline: Duration,
    ) -> Result<Bytes, StepsError> {
        let may_span_regions = steps.keys.len() > 1 && !steps.has_keyspaces;
        let Some(first) = steps.keys.first().filter(|_| may_span_regions) else {
            return self.transact_until(steps, expiries, deadline).await;
        };
        // The first key's leader takes no locks if it finds all keys in its region.
        let point = Point::At(first.clone());
        let request = |_: &Target| {
            Ok(RawWriteRequest {
                command: steps.command.clone(),
                ignores_expiries: expiries == Expiries::Ignored,
                ..Default::default()
            })
        };
        let (response, _) = self
            .driver
            .call_as(steps.access, point, deadline, request)
            .await?;
        Ok(response.outcome)
    }

    /// Sends a step list to the leader of the region that contains all its keys, and returns the
    /// encoded outcome.
    #[doc(hidden)]
    pub async fn transact(&self, steps: EncodedSteps) -> Result<Bytes, StepsError> {
        self.transact_until(steps, Expiries::Compared, self.deadline())
            .await
    }

    async fn transact_until(
        &self,
        steps: EncodedSteps,
        expiries: Expiries,
        deadline: Duration,
    ) -> Result<Bytes, StepsError> {
        let Some(first) = steps.keys.first() else {
            return Err(Error::bad_request("a transaction must name at least one key").into());
        };
        let point = Point::At(steps.routing_key(first));
        let mut is_fresh = false;
        loop {
            let mut apart = None;
            let request = |target: &Target| {
                let bounds = target.route.bounds();
                let mut keys = steps.keys.iter();
                match keys.find(|key| !bounds.contains(&steps.routing_key(key))) {
                    None => Ok(RawTransactRequest {
                        command: steps.command.clone(),
                        has_keyspaces: steps.has_keyspaces,
                        ignores_expiries: expiries == Expiries::Ignored,
                        ..Default::default()
                    }),
                    Some(other) => {
                        apart = Some((target.route.region, other.clone()));
                        Err(Error::bad_request("the keys lie in different regions"))
                    }
                }
            };
            let (access, point) = (steps.access, point.clone());
            let called = self.driver.call_as(access, point, deadline, request).await;
            match apart {
                None => return Ok(called?.0.outcome),
                // The cached route may be stale: the regions may have merged.
                Some((region, _)) if !is_fresh => {
                    self.driver.evict_route(region);
                    is_fresh = true;
                }
                Some((_, other)) => return Err(StepsError::Apart([first.clone(), other])),
            }
        }
    }
}

pub(super) fn unreadable_outcome(cause: &dyn std::fmt::Display) -> Error {
    let message = format!("the outcome cannot be read: {cause}");
    Error::Undetermined {
        doubt: Doubt::Told { message },
        story: Box::new(AttemptLog::new(Duration::ZERO, Duration::ZERO)),
    }
}
