//! Checks whether a standby could be promoted, long before it has to be (B13).

use futures::future::join_all;
use tinykv_backup::Error;
use tinykv_proto::archive::Inspect;
use tinykv_proto::archive::archive_request::Step;
use tinykv_proto::placement::ArchiveRecordRequest;

use crate::coordinator::{Activity, Coordinator};

impl Coordinator<'_> {
    /// Keeps the standby's obstacle current. Returns only an error.
    pub(crate) async fn keep_checking(&self) -> Result<(), Error> {
        loop {
            let source = self.record().source.unwrap_or_default();
            let request = ArchiveRecordRequest {
                adoption: Some(source.adoption.unwrap_or_default()),
                ..ArchiveRecordRequest::default()
            };
            let plan = self.host.placement(request).await?.plan.unwrap_or_default();
            self.update(&|it| {
                // The standby may just have been promoted.
                if let Some(source) = &mut it.source {
                    source.obstacle.clone_from(&plan.obstacle);
                }
            })
            .await?;
            let keys = self.check_keys(&source.url).await;
            match &keys {
                // A standby that has stopped at a past time needs its archive no more.
                Err(error) if source.until == 0 => drop(self.on_failure(Activity::Keys, error)),
                _ => self.on_success(Activity::Keys),
            }

            // The end of a problem, and one of a standby that has just been loaded, should show soon.
            let is_settled = keys.is_ok() && plan.obstacle.is_empty() && source.has_configuration;
            let interval = self.timing.batch;
            self.host
                .sleep(if is_settled { 4 * interval } else { interval })
                .await;
        }
    }

    /// Fails if a store cannot read the newest batch. One that leads no region would not show that.
    async fn check_keys(&self, url: &str) -> Result<(), Error> {
        let key_id = async { self.open(url).await?.key_id(self.record().batch).await };
        // The replay reports an archive that this store cannot read.
        let Ok(key_id) = self.ask_archive(Box::pin(key_id)).await else {
            return Ok(());
        };
        let inspect = Inspect {
            key_id,
            ..Inspect::default()
        };
        let request = self.request(url, Step::Inspect(inspect));
        let check = |store| self.ask_archive(Box::pin(self.call(store, request.clone())));
        let outcomes = join_all(self.stores().into_iter().map(check)).await;
        let mut errors = outcomes.into_iter().filter_map(Result::err);
        errors
            .find(|it| matches!(it, Error::Refused(_)))
            .map_or(Ok(()), Err)
    }
}
