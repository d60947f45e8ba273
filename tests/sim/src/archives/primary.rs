//! The operator of a cluster that writes an archive.

use tinykv_archive::{Archive, orders};
use tinykv_backup::Error;
use tinykv_command::archive::EngineWrite;
use tinykv_machine::probe;
use tinykv_proto::archive::{Promotion, Role, Segment, Target};
use tinykv_proto::placement::ArchiveRecordRequest;

use super::ledger::Data;
use super::{Archives, Script, URL};

impl Archives {
    pub(super) async fn write(&self) {
        let header = self
            .net
            .call_placement(ArchiveRecordRequest::default())
            .await
            .header;
        Archive::claim(
            self.storage.archive().place,
            header.unwrap_or_default().cluster_id,
        )
        .await
        .expect("it is empty");
        let keep_ms = if self.net.chance(4) { 1_500 } else { 3_600_000 };
        let target = Target {
            url: URL.to_owned(),
            keep_ms,
            ..Target::default()
        };
        self.pause(1_000).await;
        self.order(&|it| orders::start(it, &target)).await;
        while self.net.chance(3) && !self.net.is_closing() {
            self.pause(2_000).await;
            self.order(&orders::stop).await;
            self.pause(200).await;
            self.order(&|it| orders::start(it, &target)).await;
        }
        if matches!(self.script, Script::SwitchOver) {
            self.switch_over().await;
        } else {
            self.wait_until(&|_| self.net.is_closing()).await;
            let healed = self.net.timestamp().await;
            self.wait_until(&|it| {
                it.restorable_from > 0 && it.cut.is_some_and(|cut| cut.timestamp > healed)
            })
            .await;
        }
        self.check_offers()
            .await
            .unwrap_or_else(|error| panic!("B8: {error}"));
    }

    async fn switch_over(&self) {
        self.pause(4_000).await;
        self.wait_until(&|it| it.restorable_from > 0).await;
        while self.wait_until(&|_| true).await.role() == Role::Primary {
            self.order(&orders::switch_over).await;
        }
        self.order(&|it| orders::promote(it, Promotion::Requested, None))
            .await;
        let origin = self
            .wait_until(&|it| it.role() == Role::Primary && it.is_entered)
            .await
            .origin;
        let (cut, ledger) = (
            origin.and_then(|it| it.cut).expect("it was promoted"),
            self.ledger(),
        );
        ledger.check_equal(
            &cut,
            ledger.promoted.as_ref().expect("its regions are open"),
            "B10: the old primary",
        );
        probe::hit("switched_over");
    }

    /// Replays every offered cut from each base that leads to it.
    pub(crate) async fn check_offers(&self) -> Result<(), Error> {
        let archive = self.storage.archive();
        let catalog = archive.catalog().await?;
        for window in catalog.windows() {
            for name in window.bases {
                let mut data = Data::default();
                for segment in &archive.base(&name).await?.segments {
                    data.apply(&self.read_writes(0, segment).await?);
                }
                for number in name.usable.min(name.after + 1)..=window.end {
                    let batch = archive.batch(number).await?;
                    for (index, cut) in (0..).zip(&batch.cuts) {
                        for segment in batch
                            .segments
                            .iter()
                            .filter(|it| it.cut == index && number > name.after)
                        {
                            data.apply(&self.read_writes(number, segment).await?);
                        }
                        if cut.timestamp >= name.timestamp {
                            self.ledger().check_equal(
                                cut,
                                &data,
                                &format!("B8: base {name} with batch {number}"),
                            );
                            probe::hit("cut_restored");
                        }
                    }
                }
            }
        }
        Ok(())
    }

    async fn read_writes(&self, batch: u64, segment: &Segment) -> Result<Vec<EngineWrite>, Error> {
        let archive = self.storage.archive();
        let text = archive.unpack(
            segment.file.as_bytes(),
            archive.read_file(batch, segment).await?,
        )?;
        let text =
            text.ok_or_else(|| Error::Refused(format!("a file of batch {batch} is missing")))?;
        let writes = EngineWrite::decode_all(
            text.slice(segment.offset as usize..)
                .slice(..segment.len as usize),
        );
        Ok(writes.expect("a store wrote them"))
    }
}
