//! The operator of a cluster that follows the archive of a finished run.

use tinykv_archive::orders;
use tinykv_backup::Error;
use tinykv_machine::probe;
use tinykv_proto::archive::{Origin, Promotion, Role};

use super::{Archives, URL};

impl Archives {
    pub(super) async fn follow(&self, primary: &Archives) {
        self.replay(primary)
            .await
            .expect("the archives are in memory");
        let origin = self
            .wait_until(&|it| it.role() == Role::Primary && it.is_entered)
            .await
            .origin;
        self.check_promotion(primary, origin).await;
    }

    /// Checks that this cluster has just been promoted with the data of a cut of `primary`.
    pub(crate) async fn check_promotion(&self, primary: &Archives, origin: Option<Origin>) {
        let cut = origin
            .filter(|it| !it.is_torn)
            .and_then(|it| it.cut)
            .expect("B7: the promotion is at a cut");
        let data = self
            .ledger()
            .promoted
            .clone()
            .expect("its regions are open");
        primary
            .ledger()
            .check_equal(&cut, &data, "B7: the promoted standby");
        let timestamp = self.net.timestamp().await;
        assert!(
            timestamp > cut.timestamp,
            "B7: timestamp {timestamp} follows {cut:?}"
        );
        probe::hit("standby_promoted");
    }

    /// Copies the batches one by one, as if the primary still ran, and requests the promotion at some point.
    async fn replay(&self, primary: &Archives) -> Result<(), Error> {
        let (from, to) = (primary.storage.archive(), self.storage.archive());
        let mut paths = vec!["TINYKV".to_owned()];
        for folder in ["bases", "changes", "data"] {
            paths.extend(from.place.paths(folder, "").await?);
        }
        for path in paths {
            to.place
                .put(&path, from.place.get(&path).await?.unwrap_or_default())
                .await?;
        }
        let windows = from.catalog().await?.windows().into_iter();
        let window = windows
            .max_by_key(|it| it.end - it.bases[0].after)
            .expect("the primary has waited for a base");
        let base = window.bases[0];
        let last = (0..2)
            .map(|_| base.usable + self.net.random_below(window.end - base.usable + 1))
            .fold(0, u64::max);
        let first_cut = from.batch(last).await?.cuts[0].timestamp;
        let until = if self.net.chance(3) {
            first_cut.max(base.timestamp)
        } else {
            0
        };
        self.order(&|it| {
            orders::load(it, URL, base, until, &[]);
            Ok(())
        })
        .await;
        for number in base.after + 1..=window.end {
            let batch = from.batch(number).await?;
            let is_copied = batch.closed_by == 0 && to.append(number, &batch).await?;
            if number == last {
                self.pause(150).await;
                self.order(&|it| orders::promote(it, Promotion::Requested, None))
                    .await;
            }
            if !is_copied {
                break;
            }
            if !self.net.is_closing() {
                self.pause(600).await;
            }
        }
        Ok(())
    }
}
