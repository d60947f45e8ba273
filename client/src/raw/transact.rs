//! Transactions on raw keys, for stores: they know how steps are encoded.

use std::collections::BTreeSet;

use bytes::Bytes;
use thiserror::Error as ThisError;
use tinykv_keys::RoutingKey;
use tinykv_proto::store::{RawTransactRequest, RawWriteRequest};

use super::RawClient;
use crate::error::Error;
use crate::retry::{Access, Target};
use crate::routing::Point;

/// Why a transaction was not carried out, or perhaps not.
#[derive(Clone, Debug, ThisError)]
pub enum TransactError {
    /// The call failed.
    #[error("{0}")]
    Call(#[from] Error),
    /// Two of its keys lie in different regions; nothing was done.
    #[error("two of the keys lie in different regions: `{}` and `{}`", .0[0].escape_ascii(), .0[1].escape_ascii())]
    Apart([Bytes; 2]),
}

/// A transaction as stores hand it on.
#[derive(Clone, Debug)]
pub struct EncodedTransaction {
    /// The keys that it reads and writes; at least one.
    pub keys: BTreeSet<Bytes>,
    /// Whether they stand under the prefixes of their keyspaces.
    pub has_keyspaces: bool,
    /// Whether it changes anything.
    pub access: Access,
    /// Its steps.
    pub command: Bytes,
}

impl EncodedTransaction {
    /// Where a key lies among the bounds of regions.
    fn place(&self, key: &Bytes) -> Bytes {
        match self.has_keyspaces {
            true => Bytes::from(RoutingKey::of_encoded(key).into_bytes()),
            false => key.clone(),
        }
    }
}

impl RawClient {
    /// Like [`RawClient::transact`], but keys without keyspace may lie in any regions if the cluster version is 4 or
    /// higher.
    pub async fn transact_anywhere(
        &self,
        transaction: EncodedTransaction,
    ) -> Result<Bytes, TransactError> {
        let ends = transaction.keys.first().zip(transaction.keys.last());
        let Some((first, last)) =
            ends.filter(|(first, last)| first != last && !transaction.has_keyspaces)
        else {
            return self.transact(transaction).await;
        };
        let (point, deadline) = (Point::At(first.clone()), self.deadline());
        let route = self.driver.locate(point.clone(), deadline).await?;
        // Stores of older releases know this call alone.
        if route.bounds().contains(last) {
            match self.transact(transaction.clone()).await {
                Err(TransactError::Apart(_)) => {}
                ended => return ended,
            }
        }
        let request = |_: &Target| {
            Ok(RawWriteRequest {
                command: transaction.command.clone(),
                ..Default::default()
            })
        };
        let (response, _) = self
            .driver
            .call_as(transaction.access, point, deadline, request)
            .await?;
        match response.outcome.is_empty() {
            true => Err(TransactError::Apart([first.clone(), last.clone()])),
            false => Ok(response.outcome),
        }
    }

    /// Hands a transaction to the leader of the region in which all of its keys lie, and returns the
    /// encoded outcome.
    pub async fn transact(&self, transaction: EncodedTransaction) -> Result<Bytes, TransactError> {
        let Some(first) = transaction.keys.first() else {
            return Err(Error::bad_request("a transaction names at least one key").into());
        };
        let point = Point::At(transaction.place(first));
        let deadline = self.deadline();
        let mut is_fresh = false;
        loop {
            let mut apart = None;
            let request = |target: &Target| {
                let bounds = target.route.bounds();
                let mut keys = transaction.keys.iter();
                match keys.find(|key| !bounds.contains(&transaction.place(key))) {
                    None => Ok(RawTransactRequest {
                        command: transaction.command.clone(),
                        has_keyspaces: transaction.has_keyspaces,
                        ..Default::default()
                    }),
                    Some(other) => {
                        apart = Some((target.route.region, other.clone()));
                        Err(Error::bad_request("the keys lie in different regions"))
                    }
                }
            };
            let (access, point) = (transaction.access, point.clone());
            let called = self.driver.call_as(access, point, deadline, request).await;
            match apart {
                None => return Ok(called?.0.outcome),
                // The route may be outdated: regions are merged, too.
                Some((region, _)) if !is_fresh => {
                    self.driver.forget(region);
                    is_fresh = true;
                }
                Some((_, other)) => return Err(TransactError::Apart([first.clone(), other])),
            }
        }
    }
}
