//! Keeps removals apart from backups and restores, on storage without conditional writes.
//!
//! Each side writes a file and then looks for one of the other side, so at least one of two sees the other. A file
//! that is not renewed stops counting. Ages go by the storage's own clock.
//!
//! A removal, and the last step of a backup, end when their file cannot be renewed. The long work of a backup or a
//! restore outlasts an outage instead: if a removal has taken a file meanwhile, it finds that file missing.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::cluster::patiently;
use crate::{Error, Place, random_id};

const RENEW_INTERVAL: Duration = Duration::from_secs(5);

/// The holder gives up when it could not renew its file for so long. Others wait twice as long.
const LEASE: Duration = Duration::from_secs(45);

/// Backups and restores may work at the same time, and so may removals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Holder {
    Backup,
    Restore,
    Removal,
}

impl Holder {
    /// Returns the beginning of its file's name. Older releases take a restore for a backup.
    fn prefix(self) -> &'static str {
        match self {
            Holder::Backup => "backup-",
            Holder::Restore => "backup-read-",
            Holder::Removal => "removal-",
        }
    }

    fn of(name: &str) -> Option<Holder> {
        let all = [Holder::Restore, Holder::Backup, Holder::Removal];
        all.into_iter().find(|it| name.starts_with(it.prefix()))
    }

    fn new_name(self) -> String {
        format!("locks/{}{:016x}", self.prefix(), random_id())
    }
}

impl Place {
    /// Does `work` under a lock, and abandons it if the lock is lost.
    pub(crate) async fn locked<T>(
        &self,
        holder: Holder,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let (name, begun) = (holder.new_name(), Instant::now());
        self.put(&name, Bytes::new()).await?;
        let outcome = tokio::select! {
            biased;
            lost = self.renew(&name, begun) => Err(lost),
            outcome = async { self.check_free_for(holder).await?; work.await } => outcome,
        };
        let _expires_otherwise = self.delete(&name).await;
        outcome
    }

    /// Does the long work of a backup while removals are kept away.
    pub(crate) async fn while_writing<T>(
        &self,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let name = Holder::Backup.new_name();
        patiently(|| self.put(&name, Bytes::new())).await?;
        self.guarded(Holder::Backup, &name, work).await?
    }

    /// Does `work`, which reads a backup, while removals are kept away. With credentials that may only read, the
    /// work is done all the same, after `unprotected` has heard why.
    pub async fn while_reading<T>(
        &self,
        unprotected: impl FnOnce(Error),
        work: impl Future<Output = T>,
    ) -> Result<T, Error> {
        let name = Holder::Restore.new_name();
        match self.put(&name, Bytes::new()).await {
            Ok(()) => self.guarded(Holder::Restore, &name, work).await,
            Err(error) => {
                unprotected(error);
                Ok(work.await)
            }
        }
    }

    /// Does `work` beside the file `name`, which is renewed whenever the storage answers.
    async fn guarded<T>(
        &self,
        holder: Holder,
        name: &str,
        work: impl Future<Output = T>,
    ) -> Result<T, Error> {
        let renewals = async {
            loop {
                self.renew(name, Instant::now()).await;
            }
        };
        let checked = async {
            patiently(|| self.check_free_for(holder)).await?;
            Ok(work.await)
        };
        let outcome = tokio::select! {
            never = renewals => never,
            outcome = checked => outcome,
        };
        let _expires_otherwise = self.delete(name).await;
        outcome
    }

    async fn check_free_for(&self, holder: Holder) -> Result<(), Error> {
        let locks = self.list("locks").await?;
        let now = locks
            .values()
            .map(|it| it.last_modified)
            .max()
            .unwrap_or_default();
        // Credentials for backups often may not delete.
        let mut may_delete = true;
        for (name, lock) in locks {
            if lock.last_modified + 2 * LEASE < now {
                may_delete = may_delete && self.delete(&format!("locks/{name}")).await.is_ok();
            } else if let Some(other) = Holder::of(&name)
                && (other == Holder::Removal) != (holder == Holder::Removal)
            {
                return Err(Error::InUse(format!(
                    "a {} is under way in {}: try again after it, or {} s after its process died",
                    format!("{other:?}").to_lowercase(),
                    self.url(),
                    2 * LEASE.as_secs()
                )));
            }
        }
        Ok(())
    }

    async fn renew(&self, name: &str, mut renewed: Instant) -> Error {
        loop {
            sleep_until(renewed + RENEW_INTERVAL).await;
            let begun = Instant::now();
            if begun >= renewed + LEASE {
                return Error::Outage(format!(
                    "{}/{name} could not be renewed in time: check the storage",
                    self.url()
                ));
            }
            match timeout_at(renewed + LEASE, self.put(name, Bytes::new())).await {
                Ok(Ok(())) => renewed = begun,
                _ => sleep(RENEW_INTERVAL / 5).await,
            }
        }
    }
}
