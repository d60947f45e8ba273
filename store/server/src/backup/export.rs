//! Writes a region's backup files, throttled so that clients keep most of the CPU.

use std::collections::VecDeque;
use std::mem::take;
use std::time::Duration;

use tinykv_backup::file::Writer;
use tinykv_keys::Bounds;
use tinykv_machine::space;
use tinykv_process::security::{AuditEntry, Session};
use tinykv_proto::backup::{ExportRegionRequest, ExportRegionResponse, Family, Part};
use tinykv_transaction::Timestamp;

use super::BackupService;
use super::pairs::Pairs;
use super::source::Source;
use crate::context::throttle::Throttle;
use crate::serve::ServeError;
use crate::serve::audit;
use crate::serve::call::{Call, Destination};

/// Timeout for taking a region's snapshot, including the handling of its locks.
const SOURCE_TIME_MAX: Duration = Duration::from_secs(10);

impl Call for ExportRegionRequest {
    type Service = BackupService;

    const IS_TIMED: bool = false;

    fn begin_audit(&self, caller: &Session) -> Option<AuditEntry> {
        audit::export(caller, self)
    }

    async fn execute(
        self,
        calls: &BackupService,
        deadline: Duration,
    ) -> Result<ExportRegionResponse, ServeError> {
        let to = Destination::new(
            self.context.as_ref(),
            "",
            deadline.min(calls.deadline(SOURCE_TIME_MAX)),
        )?;
        let source = match self.moment {
            0 => calls.source(&to, Timestamp(self.timestamp)).await?,
            moment => {
                calls
                    .captured_source(moment, to.target.region, self.committed.clone())
                    .await?
            }
        };
        if source.stamp.is_some() && source.stamp == self.previous {
            Ok(ExportRegionResponse::default())
        } else {
            calls.export(&self, source).await
        }
    }
}

impl BackupService {
    async fn export(
        &self,
        request: &ExportRegionRequest,
        source: Source,
    ) -> Result<ExportRegionResponse, ServeError> {
        let platform = self.shared.platform.as_ref();
        let place = platform.backup_place(&request.url)?;
        place.check_encryption().await?;
        let bounds = space::bounds(&source.region)
            .intersection(&Bounds::new(&request.start_key, &request.end_key));
        let (start_key, end_key) = (bounds.start.to_vec().into(), bounds.end.to_vec().into());
        let mut part = Part {
            start_key,
            end_key,
            stamp: source.stamp,
            files: Vec::new(),
        };
        let (mut written_bytes, mut pace, version) = (
            0,
            Throttle::new(platform, &self.shared.cluster),
            Timestamp(request.timestamp),
        );
        let mut families =
            VecDeque::from([Family::Raw, Family::KeyspaceRaw, Family::Transactional]);
        while let Some(family) = families.pop_front() {
            let (source, start, end) =
                (source.clone(), part.start_key.clone(), part.end_key.clone());
            let now = self.time();
            let pairs = self.on_pool(move || {
                Ok(Pairs::new(
                    source,
                    &Bounds::new(&start, &end),
                    family,
                    version,
                    now,
                )?)
            });
            let (Some(mut pairs), mut writer) = (pairs.await?, Writer::default()) else {
                continue;
            };
            while !pairs.is_finished() {
                let keys = place.keys().clone();
                let turn = move || {
                    pairs.export_batch(&mut writer)?;
                    let full = (writer.is_full() || pairs.is_finished()).then(|| take(&mut writer));
                    Ok((pairs, writer, full.and_then(|it| it.finish(family, &keys))))
                };
                let (finished, worked);
                ((pairs, writer, finished), worked) = self.on_pool(pace.timed(turn)).await?;
                if !self.moments.is_short_of_space() {
                    pace.maybe_sleep(worked).await;
                }
                if let Some((file, contents)) = finished {
                    written_bytes += place.write_file(&file, contents).await?;
                    part.files.push(file);
                }
            }
            part.stamp.take_if(|_| pairs.has_later);
            families.extend(pairs.has_collections.then_some(Family::Collections));
        }
        Ok(ExportRegionResponse {
            part: Some(part),
            written_bytes,
            ..ExportRegionResponse::default()
        })
    }
}
