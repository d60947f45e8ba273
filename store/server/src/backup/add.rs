//! Restores pairs with conditional writes, which never replace an existing value.

use std::sync::Arc;

use tinykv_command::steps::{Change, NextExpiry, Step, StepList, StepsOutcome, When};
use tinykv_command::value::PlacementTime;
use tinykv_machine::limits::RequestError;
use tinykv_machine::raw::read::View;
use tinykv_proto::backup::{Family, Pair, Tally};
use tinykv_transaction::command::Action;

use super::BackupService;
use super::compare::look_up;
use super::restore::is_expired;
use crate::serve::ServeError;
use crate::serve::call::Destination;
use crate::serve::read::FirstAttempt;

impl BackupService {
    /// Writes the pairs whose keys have no value. Returns the comparison with the backup afterwards.
    pub(super) async fn add_pairs(
        &self,
        to: &Destination,
        family: Family,
        pairs: &[Pair],
    ) -> Result<Tally, ServeError> {
        let pairs: Arc<[Pair]> = pairs.into();
        let absent = self.absent_pairs(to, family, Arc::clone(&pairs)).await?;
        match family {
            _ if absent.is_empty() => {}
            // If a key has received a value since it was read, the commit fails and the caller
            // retries.
            Family::Transactional => self.commit_pairs(to, &absent, Action::Insert).await?,
            _ => self.put_if_absent(to, absent).await?,
        }
        self.compare_pairs(to, family, pairs).await
    }

    async fn absent_pairs(
        &self,
        to: &Destination,
        family: Family,
        pairs: Arc<[Pair]>,
    ) -> Result<Vec<Pair>, ServeError> {
        let space = to.space;
        let read = move |view: &View<'_>| {
            let found = pairs.iter().zip(look_up(view, family, space, &pairs)?);
            let absent = found.filter(|(pair, value)| {
                !is_expired(pair, view.now)
                    && value.as_ref().is_none_or(|it| it.expired_at(view.now))
            });
            Ok(absent.map(|(pair, _)| pair.clone()).collect())
        };
        self.read(
            &to.target,
            to.deadline,
            FirstAttempt::Disk,
            |_| Ok(()),
            read,
            |_, _| {},
        )
        .await
    }

    async fn put_if_absent(&self, to: &Destination, pairs: Vec<Pair>) -> Result<(), ServeError> {
        let step = |pair: Pair| Step {
            key: pair.key,
            when: When::IfAbsent,
            change: Change::Put {
                payload: pair.value,
                expiry: match pair.expires_at_ms {
                    0 => NextExpiry::Never,
                    at => NextExpiry::At(PlacementTime(at)),
                },
            },
            returns_payload: false,
        };
        let transaction = StepList {
            expected: Vec::new(),
            steps: pairs.into_iter().map(step).collect(),
        };
        match self.raw.transact(to, transaction).await? {
            StepsOutcome::Done(_) => Ok(()),
            StepsOutcome::Unexpected | StepsOutcome::TooLong => {
                Err(RequestError::AnswerTooLong.into())
            }
        }
    }
}
