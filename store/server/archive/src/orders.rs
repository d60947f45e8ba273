//! The changes that an operator makes to placement's record. Pure.

use bytes::Bytes;
use tinykv_backup::Error;
use tinykv_mutants::{Mutant, planted};
use tinykv_proto::archive::{Batch, Cut, Promotion, Record, Role, Source, Target};

use crate::BaseName;

/// The beginning of a standby's error once it can no longer be promoted without force.
pub const OTHER_WAS_PROMOTED: &str = "another cluster was promoted";

/// The history of a new archive: seven days.
const KEEP_MS_DEFAULT: u64 = 7 * 24 * 3_600_000;

/// The options of an archive that an operator has given.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// The length of the history.
    pub keep_ms: Option<u64>,
    /// Whether the archive includes the users.
    pub with_users: Option<bool>,
    /// Whether it includes the settings.
    pub with_settings: Option<bool>,
}

impl Options {
    /// Returns the target at `url`, with the options of `earlier` where none is given.
    pub fn target(self, url: String, earlier: Option<&Target>) -> Target {
        let earlier = earlier.filter(|_| !planted(Mutant::OptionsReset));
        let keep_ms = self.keep_ms.or(earlier.map(|it| it.keep_ms));
        Target {
            url,
            keep_ms: keep_ms.unwrap_or(KEEP_MS_DEFAULT),
            with_users: self
                .with_users
                .unwrap_or(earlier.is_none_or(|it| it.with_users)),
            with_settings: self
                .with_settings
                .unwrap_or(earlier.is_none_or(|it| it.with_settings)),
        }
    }
}

/// Starts archiving, or changes the options of the current archive.
pub fn start(record: &mut Record, target: &Target) -> Result<(), Error> {
    require_primary(record)?;
    match record.target.replace(target.clone()) {
        Some(old) if old.url != target.url => refuse(&format!(
            "this cluster archives to {}: run `archive stop` first",
            old.url
        )),
        Some(_) => Ok(()),
        None => {
            begin_series(record);
            record.cut = None;
            record.gap_reason = "the primary had stopped archiving".to_owned();
            Ok(())
        }
    }
}

/// Stops archiving.
pub fn stop(record: &mut Record) -> Result<(), Error> {
    require_primary(record)?;
    if record.target.take().is_some() {
        begin_series(record);
        forget_fence(record);
    }
    Ok(())
}

/// Returns whether a primary's archive has every write that was acknowledged before placement's time
/// `time_ms`. A coordinator answers any order with a batch, however idle the cluster is.
pub fn has_archived(record: &Record, time_ms: u64) -> bool {
    let is_late = |cut: Cut| cut.began_ms >= time_ms || planted(Mutant::StopDropsLastWrites);
    record.batch > 0 && record.cut.is_some_and(is_late)
}

/// Closes a primary to clients. It becomes a standby once all its writes are archived.
pub fn switch_over(record: &mut Record) -> Result<(), Error> {
    if record.role() == Role::SwitchingOver
        || record.role() == Role::Standby && record.cut.is_some_and(|it| it.is_sealed)
    {
        return Ok(());
    }
    require_primary(record)?;
    if record.target.is_none() || record.batch == 0 || !record.error.is_empty() {
        return refuse("a switch-over needs a working archive: see `archive status`");
    }
    // No cluster could take over. A standby needs a base of this series, unless it is the former primary
    // whose last cut the series continues.
    if record.restorable_from == 0 && !record.origin.is_some_and(|it| it.is_continued) {
        return refuse("a switch-over must wait for the archive's base: see `archive status`");
    }
    record.set_role(Role::SwitchingOver);
    record.is_entered = false;
    Ok(())
}

/// Makes a cluster remove all its keys, load a base, and replay up to the cut `until` unless that is 0.
pub fn load(record: &mut Record, url: &str, base: BaseName, until: u64, prefixes: &[Bytes]) {
    begin_series(record);
    record.set_role(Role::Standby);
    (record.target, record.cut) = (None, None);
    record.source = Some(Source {
        url: url.to_owned(),
        until,
        prefixes: prefixes.to_vec(),
        base: base.to_string(),
        needed: Some(Cut {
            timestamp: base.timestamp,
            ..Cut::default()
        }),
        ..Source::default()
    });
}

/// Makes a standby follow the archive of a cluster that was promoted at its own cut. `first` is batch 1.
pub fn continue_in(record: &mut Record, url: &str, first: &Batch, until: u64) -> Result<(), Error> {
    if !is_at_cut(record) || record.cut.is_none_or(|it| it.timestamp != first.continues) {
        return refuse(&format!(
            "{url} does not continue from this standby's state: see `standby status`"
        ));
    }
    // The new primary has accepted writes since that cut.
    record.cut = record.cut.map(|cut| Cut {
        is_sealed: false,
        ..cut
    });
    begin_series(record);
    record.source = Some(Source {
        url: url.to_owned(),
        until,
        series: first.series,
        ..Source::default()
    });
    Ok(())
}

/// Promotes a standby, which then archives to `target`. If forced, also reopens a former primary.
pub fn promote(
    record: &mut Record,
    promotion: Promotion,
    target: Option<&Target>,
) -> Result<(), Error> {
    match (record.role(), &mut record.source) {
        (Role::Standby, Some(source)) => source.set_promotion(promotion),
        (Role::SwitchingOver | Role::Fenced, _) if promotion == Promotion::Forced => {
            begin_series(record);
            record.set_role(Role::Primary);
            (record.origin, record.cut) = (None, None);
            // The stores forget a fence once its secret is gone.
            record.fence_secret.clear();
        }
        (Role::SwitchingOver | Role::Fenced, _) => {
            return refuse("another cluster may accept writes: --force reopens this one anyway");
        }
        _ => return refuse("this cluster is not a standby"),
    }
    record.target = target.cloned();
    record.error.clear();
    Ok(())
}

/// Cancels a promotion that has not happened, or the fence that a forced one has yet to raise.
pub fn cancel(record: &mut Record) -> Result<(), Error> {
    match &mut record.source {
        Some(source) if source.promotion() != Promotion::NotRequested => {
            // Neither site would serve. Only a promotion that is stuck can still be given up.
            if source.is_closing && record.error.is_empty() {
                return refuse(
                    "the promotion has begun to stop the old primary, and ends within seconds",
                );
            }
            if !planted(Mutant::CancelIgnored) {
                source.set_promotion(Promotion::NotRequested);
            }
            source.adoption = None;
            record.target = None;
            Ok(())
        }
        _ if record.pending_fence.take().is_some() => Ok(()),
        _ => refuse("no promotion is pending"),
    }
}

/// Returns whether all regions of a standby are at the record's cut.
pub fn is_at_cut(record: &Record) -> bool {
    let needed = record
        .source
        .as_ref()
        .map(|it| it.needed.unwrap_or_default());
    needed
        .zip(record.cut)
        .is_some_and(|(needed, cut)| needed.timestamp <= cut.timestamp)
}

/// Asks the coordinator for a new series, which continues nothing.
pub(crate) fn begin_series(record: &mut Record) {
    (record.series, record.is_entered, record.is_suspended) = (0, false, false);
    (
        record.batch,
        record.restorable_from,
        record.restorable_from_ms,
    ) = (0, 0, 0);
    record.periods.clear();
    record.error.clear();
    if let Some(origin) = &mut record.origin {
        origin.is_continued = false;
    }
}

/// Ends the cluster's history, so that no promotion of its standbys stops the cluster.
pub(crate) fn forget_fence(record: &mut Record) {
    if !planted(Mutant::FenceOfOldHistory) {
        record.fence_secret.clear();
    }
}

fn require_primary(record: &Record) -> Result<(), Error> {
    match record.role() {
        Role::Primary => Ok(()),
        _ => refuse("this cluster is not a primary: see `standby status`"),
    }
}

fn refuse(sentence: &str) -> Result<(), Error> {
    Err(Error::Refused(sentence.to_owned()))
}

#[cfg(test)]
mod tests {
    use tinykv_proto::archive::Origin;

    use super::*;

    #[test]
    fn a_switch_over_is_refused_until_a_standby_could_reach_its_last_cut() {
        let is_accepted = |record: &Record| switch_over(&mut record.clone()).is_ok();
        let mut record = Record {
            target: Some(Target::default()),
            batch: 1,
            origin: Some(Origin {
                is_continued: true,
                ..Origin::default()
            }),
            ..Record::default()
        };
        assert!(is_accepted(&record), "the former primary needs no base");

        begin_series(&mut record);
        record.batch = 2;
        assert!(!is_accepted(&record), "the gap has not ended");
        record.restorable_from = 1;
        assert!(is_accepted(&record));
    }
}
