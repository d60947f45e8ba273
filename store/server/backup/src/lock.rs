//! Prevents removals from running concurrently with backups and restores, on storage without
//! conditional writes.
//!
//! Each side writes a lock file and then checks for one from the other side, so at least one of two
//! contenders sees the other. A lock file expires unless it is renewed. Ages are measured by the
//! storage's own clock. A removal gives way, whereas a backup or restore keeps its lock and waits,
//! because scheduled removals begin at times that the user cannot foresee.
//!
//! A removal, or the last step of a backup, aborts if its lock cannot be renewed. The long-running
//! part of a backup or restore continues through an outage instead. If a removal deleted one of its
//! files in the meantime, it detects the missing file.

use std::time::Duration;

use bytes::Bytes;

use crate::retry::with_retries;
use crate::{Error, Location, Runtime, SystemRuntime};

const RENEW_INTERVAL: Duration = Duration::from_secs(5);

/// The holder gives up if it cannot renew its lock for this duration. Other processes wait twice as
/// long.
const LEASE: Duration = Duration::from_secs(45);

/// Maximum wait for a removal. It outlasts the lock of one that has died.
const REMOVAL_WAIT_MAX: Duration = LEASE.saturating_mul(3);

/// The kind of lock holder. Backups and restores may run concurrently with each other, and removals
/// with other removals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Holder {
    Backup,
    Restore,
    Removal,
}

impl Holder {
    /// Returns the prefix of the lock file's name. Older releases treat a restore's lock as a
    /// backup's.
    fn prefix(self) -> &'static str {
        match self {
            Holder::Backup => "backup-",
            Holder::Restore => "backup-read-",
            Holder::Removal => "removal-",
        }
    }

    fn from_name(name: &str) -> Option<Holder> {
        let all = [Holder::Restore, Holder::Backup, Holder::Removal];
        all.into_iter().find(|it| name.starts_with(it.prefix()))
    }

    fn new_name(self, runtime: &dyn Runtime) -> String {
        format!("locks/{}{:016x}", self.prefix(), runtime.random())
    }
}

/// Like [`with_retries`], but also retries while a removal holds its lock.
pub(crate) async fn after_removals<F>(
    runtime: &dyn Runtime,
    attempt: impl Fn() -> F,
) -> Result<(), Error>
where
    F: Future<Output = Result<(), Error>>,
{
    let deadline = runtime.now() + REMOVAL_WAIT_MAX;
    loop {
        match with_retries(runtime, &attempt).await {
            Err(Error::InUse(_)) if runtime.now() < deadline => {
                runtime.sleep(RENEW_INTERVAL / 10).await
            }
            outcome => return outcome,
        }
    }
}

impl Location {
    /// Runs `work` under a lock, and aborts it if the lock is lost.
    pub(crate) async fn with_lock<T>(
        &self,
        runtime: &dyn Runtime,
        holder: Holder,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let (name, begun) = (holder.new_name(runtime), runtime.now());
        self.put(&name, Bytes::new()).await?;
        let outcome = tokio::select! {
            biased;
            lost = self.renew(runtime, &name, begun) => Err(lost),
            outcome = async { self.check_free_for(holder).await?; work.await } => outcome,
        };
        let _expires_otherwise = self.delete(&name).await;
        outcome
    }

    /// Runs a removal, unless a backup or a restore is in progress.
    pub async fn while_removing(
        &self,
        work: impl Future<Output = Result<(), Error>>,
    ) -> Result<(), Error> {
        self.with_lock(&SystemRuntime, Holder::Removal, work).await
    }

    /// Runs the long-running part of a backup while blocking removals.
    pub async fn while_writing<T>(
        &self,
        runtime: &dyn Runtime,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let name = Holder::Backup.new_name(runtime);
        with_retries(runtime, || self.put(&name, Bytes::new())).await?;
        self.with_lock_renewal(runtime, Holder::Backup, &name, work)
            .await?
    }

    /// Runs `work`, which reads a backup, while blocking removals. If the lock cannot be written,
    /// as with read-only credentials, passes the error to `unprotected` and runs the work anyway.
    pub async fn while_reading<T>(
        &self,
        unprotected: impl FnOnce(Error),
        work: impl Future<Output = T>,
    ) -> Result<T, Error> {
        let name = Holder::Restore.new_name(&SystemRuntime);
        match self.put(&name, Bytes::new()).await {
            Ok(()) => {
                self.with_lock_renewal(&SystemRuntime, Holder::Restore, &name, work)
                    .await
            }
            Err(error) => {
                unprotected(error);
                Ok(work.await)
            }
        }
    }

    /// Runs `work` while renewing the lock file `name` whenever the storage is reachable.
    async fn with_lock_renewal<T>(
        &self,
        runtime: &dyn Runtime,
        holder: Holder,
        name: &str,
        work: impl Future<Output = T>,
    ) -> Result<T, Error> {
        let renewals = async {
            loop {
                self.renew(runtime, name, runtime.now()).await;
            }
        };
        let checked = async {
            after_removals(runtime, || self.check_free_for(holder)).await?;
            Ok(work.await)
        };
        let outcome = tokio::select! {
            biased;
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
        // Backup credentials often lack permission to delete.
        let mut may_delete = true;
        for (name, lock) in locks {
            if lock.last_modified + 2 * LEASE < now {
                may_delete = may_delete && self.delete(&format!("locks/{name}")).await.is_ok();
            } else if let Some(other) = Holder::from_name(&name)
                && (other == Holder::Removal) != (holder == Holder::Removal)
            {
                return Err(Error::InUse(format!(
                    "a {} is in progress in {}: try again after it, or {} s after its process died",
                    format!("{other:?}").to_lowercase(),
                    self.url(),
                    2 * LEASE.as_secs()
                )));
            }
        }
        Ok(())
    }

    async fn renew(&self, runtime: &dyn Runtime, name: &str, mut renewed: Duration) -> Error {
        loop {
            runtime
                .sleep((renewed + RENEW_INTERVAL).saturating_sub(runtime.now()))
                .await;
            let begun = runtime.now();
            if begun >= renewed + LEASE {
                return Error::Outage(format!(
                    "{}/{name} could not be renewed in time: check the storage",
                    self.url()
                ));
            }
            tokio::select! {
                biased;
                written = self.put(name, Bytes::new()) => match written {
                    Ok(()) => renewed = begun,
                    Err(_) => runtime.sleep(RENEW_INTERVAL / 5).await,
                },
                () = runtime.sleep((renewed + LEASE).saturating_sub(begun)) => {}
            }
        }
    }
}
