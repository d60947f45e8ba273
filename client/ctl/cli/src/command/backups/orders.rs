//! Changes placement's record of the archive or standby, and waits for its coordinator.

use std::time::Duration;

use tinykv_archive::Archive;
use tinykv_backup::{Cluster, Error, Keys, Location};
use tinykv_client::placement::Link;
use tinykv_console::failure::Failure;
use tinykv_console::output;
use tinykv_proto::archive::archive_request::Step;
use tinykv_proto::archive::{
    Adoption, ArchiveRequest, ArchiveResponse, Batch, Inspect, Record, Target,
};
use tinykv_proto::placement::{ArchiveRecordRequest, ArchiveRecordResponse};
use tokio::time::{Instant, sleep, timeout};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum wait for the stores to learn the cluster's role.
const ROLE_WAIT_MAX: Duration = Duration::from_secs(5);

/// A cluster, as the owner of an archive or as a standby.
pub(super) struct Site {
    pub(super) cluster: Cluster,
}

impl Site {
    pub(super) fn new(link: Link) -> Site {
        Site {
            cluster: Cluster::new(link),
        }
    }

    pub(super) async fn state(&self) -> Result<ArchiveRecordResponse, Error> {
        self.cluster
            .archive_record(ArchiveRecordRequest::default())
            .await
    }

    /// Returns the state with the plan for a promotion.
    pub(super) async fn plan(&self, choices: Adoption) -> Result<ArchiveRecordResponse, Error> {
        let request = ArchiveRecordRequest {
            adoption: Some(choices),
            ..ArchiveRecordRequest::default()
        };
        self.cluster.archive_record(request).await
    }

    pub(super) async fn record(&self) -> Result<Record, Error> {
        Ok(self.state().await?.record.unwrap_or_default())
    }

    /// Applies a change to the newest record.
    pub(super) async fn order(
        &self,
        change: &dyn Fn(&mut Record) -> Result<(), Error>,
    ) -> Result<(), Error> {
        loop {
            let mut next = self.record().await?;
            change(&mut next)?;
            next.revision += 1;
            let request = ArchiveRecordRequest {
                record: Some(next.clone()),
                ..ArchiveRecordRequest::default()
            };
            if self.cluster.archive_record(request).await?.record == Some(next) {
                return Ok(());
            }
        }
    }

    /// Waits for a record, and prints the coordinator's problems meanwhile.
    pub(super) async fn wait_until(
        &self,
        timeout: Option<Duration>,
        is_done: &dyn Fn(&Record) -> bool,
    ) -> Result<Record, Failure> {
        let (began, mut shown) = (Instant::now(), String::new());
        loop {
            let record = self.record().await?;
            if is_done(&record) {
                return Ok(record);
            } else if timeout.is_some_and(|it| began.elapsed() > it) {
                return Err(Failure::Unreachable(
                    "this continues in the background: see `status`".to_owned(),
                ));
            } else if !record.error.is_empty() && record.error != shown {
                shown = record.error;
                output::print_note(&format!("waiting: {shown}"));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Asks each store in turn. Only the first that answers may create the archive, so that the others
    /// prove that they see it. Returns the responses, and the error of a store that is down.
    pub(super) async fn inspect(
        &self,
        url: &str,
        mut inspect: Inspect,
    ) -> Result<(Vec<ArchiveResponse>, Option<Error>), Error> {
        let (mut responses, mut absence) = (Vec::new(), None);
        for store in self.state().await?.stores {
            let request = ArchiveRequest {
                url: url.to_owned(),
                step: Some(Step::Inspect(inspect.clone())),
                ..ArchiveRequest::default()
            };
            match self.cluster.archive_step(store.id, request).await {
                Ok(response) if !response.error.is_empty() => {
                    return Err(Error::Refused(format!(
                        "store {}: {}",
                        store.id, response.error
                    )));
                }
                Ok(ArchiveResponse {
                    region_error: Some(error),
                    ..
                }) => {
                    absence = Some(Error::Unavailable(format!(
                        "store {}: {}",
                        store.id, error.message
                    )))
                }
                Ok(response) => {
                    inspect.creates = false;
                    responses.push(response);
                }
                Err(error) => absence = Some(error),
            }
        }
        if responses.is_empty() {
            return Err(
                absence.unwrap_or_else(|| Error::Unavailable("no store has joined".to_owned()))
            );
        }
        Ok((responses, absence))
    }

    /// Waits briefly until no store takes the cluster for closed. They learn the role with a heartbeat.
    pub(super) async fn await_open_stores(&self) {
        let waiting = async {
            while let Ok((stores, _)) = self.inspect("", Inspect::default()).await
                && stores.iter().any(|it| it.is_closed)
            {
                sleep(POLL_INTERVAL).await;
            }
        };
        let _a_silent_store_learns_it_later = timeout(ROLE_WAIT_MAX, waiting).await;
    }

    /// Says so if anyone who can read an archive will be able to read the hashes of passwords.
    pub(super) async fn warn_of_hashes(&self, target: &Target) -> Result<(), Error> {
        if target.with_users && !Location::open(&target.url)?.is_encrypted().await? {
            output::print_note(
                "the archive is not encrypted, and will hold the hashes of any users' passwords and tokens: --without-users leaves them out",
            );
        }
        Ok(())
    }

    /// Creates or opens the archive that this cluster is to write, and returns it with its newest batch.
    /// A damaged batch is returned as an empty one.
    pub(super) async fn prepare_target(
        &self,
        url: &str,
    ) -> Result<(Archive, Option<Batch>), Error> {
        let key_id = Keys::load()?.first_id();
        self.inspect(
            url,
            Inspect {
                writes: true,
                creates: true,
                key_id,
                ..Inspect::default()
            },
        )
        .await?;
        let archive = Archive::open(Location::open(url)?).await?;
        let Some(number) = archive.batch_numbers(0).await?.pop() else {
            return Ok((archive, None));
        };
        let newest = archive.find_batch(number).await?.unwrap_or_default();
        if newest.closed_by != 0 || newest.cuts.iter().any(|cut| cut.is_sealed) {
            return Err(Error::Refused(format!(
                "{url} has ended with a promotion or a switch-over: give a new directory"
            )));
        }
        Ok((archive, Some(newest)))
    }
}
