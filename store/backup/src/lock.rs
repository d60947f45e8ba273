//! Keeps backups and removals apart, on storage without conditional writes.
//!
//! Each side writes a file and then looks for one of the other side, so at least one of two sees the other. A file
//! that is not renewed stops counting. Ages go by the storage's own clock.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::{Error, Place, random_id};

const RENEW_INTERVAL: Duration = Duration::from_secs(5);

/// The holder gives up when it could not renew its file for so long. Others wait twice as long.
const LEASE: Duration = Duration::from_secs(45);

/// Holders of one kind may work at the same time.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Holder {
    Backup,
    Removal,
}

impl Place {
    /// Does `work` under a lock, and abandons it if the lock is lost.
    pub(crate) async fn locked<T>(
        &self,
        holder: Holder,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let (own, other) = match holder {
            Holder::Backup => ("backup", "removal"),
            Holder::Removal => ("removal", "backup"),
        };
        let (name, begun) = (format!("locks/{own}-{:016x}", random_id()), Instant::now());
        self.put(&name, Bytes::new()).await?;
        let outcome = tokio::select! {
            biased;
            lost = self.renew(&name, begun) => Err(lost),
            outcome = async { self.check_no(other).await?; work.await } => outcome,
        };
        let _expires_otherwise = self.delete(&name).await;
        outcome
    }

    async fn check_no(&self, kind: &str) -> Result<(), Error> {
        let locks = self.list("locks").await?;
        let now = locks
            .values()
            .map(|it| it.last_modified)
            .max()
            .unwrap_or_default();
        for (name, lock) in locks {
            if lock.last_modified + 2 * LEASE < now {
                self.delete(&format!("locks/{name}")).await?;
            } else if name.starts_with(kind) {
                return Err(Error::Refused(format!(
                    "a {kind} is under way in {}: try again after it, or {} s after its process died",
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
                return Error::Refused(format!(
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
