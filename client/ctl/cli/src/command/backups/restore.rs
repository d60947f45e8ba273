//! `restore`: verifies all files and counts the keys it would overwrite before it writes anything.

use std::time::Duration;

use serde_json::json;
use tinykv_archive::periods::wall_ms;
use tinykv_archive::{Archive, Moment};
use tinykv_backup::{Cluster, Location, Pass, Restore, manifest};
use tinykv_client::Timestamp;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output::{self, format_count, format_duration, format_size};
use tinykv_console::progress::Progress;
use tinykv_console::signals::Signals;
use tinykv_proto::backup::{Manifest, Tally};
use tinykv_proto::placement::{OverviewRequest, OverviewResponse};
use tinykv_records::text::escaped;
use tokio::time::sleep;

use super::backup::{BackupSelector, describe_missing, missing_ranges, with_read_protection};
use super::configuration::{Parts, loses_protection};
use super::past::{self, PastTime};

/// The longest wait for the cluster's time to pass the backup's.
const TOKEN_WAIT_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, clap::Args)]
pub(crate) struct RestoreCommand {
    #[command(flatten)]
    backup: BackupSelector,
    /// Restore from an archive, as of a time such as 2027-01-02T09:00:14Z, 10m-ago or latest
    #[arg(long, value_name = "TIME", conflicts_with = "id")]
    at: Option<PastTime>,
    /// Restore only the keys that begin with PREFIX
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
    /// Replace --prefix with this prefix in the restored keys
    #[arg(long, value_name = "PREFIX")]
    to: Option<String>,
    /// Also remove the keys under the restored prefix that the backup lacks
    #[arg(long)]
    exact: bool,
    #[command(flatten)]
    parts: Parts,
    /// Restore keys that authentication protected into a cluster that has none
    #[arg(long, conflicts_with = "with_users")]
    without_users: bool,
    /// Overwrite keys, users, roles and settings that differ in the cluster, including keys written
    /// during the restore
    #[arg(long)]
    yes: bool,
    /// Only verify the files and count the keys
    #[arg(long)]
    dry_run: bool,
}

impl RestoreCommand {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let (prefix, new_prefix) = (
            global.parse_key(&self.prefix)?,
            global.parse_key(self.to.as_ref().unwrap_or(&self.prefix))?,
        );
        let cluster = Cluster::new(global.link());
        let restore_from = async |[place, nearby]: [&Location; 2], manifest: &Manifest, time| {
            // This cluster's time may differ from the wall clock too.
            let own_lag_ms = overview(global).await?.clock_ahead_ms;
            let manifest = &Manifest {
                clock_lag_ms: manifest.clock_lag_ms.saturating_sub(own_lag_ms),
                ..manifest.clone()
            };
            let restore = Restore {
                cluster: &cluster,
                place,
                nearby,
                manifest,
                prefix: prefix.clone(),
                new_prefix: new_prefix.clone(),
            };
            Box::pin(self.restore(&restore, time, global)).await
        };
        let Some(PastTime(moment)) = self.at else {
            let (place, backup) = self.backup.open().await?;
            return with_read_protection(&place, restore_from([&place; 2], &backup, None)).await;
        };
        // A wrong address must not show only after the long part.
        cluster.link().leader().await?;
        // A file that crosses a region's border would be downloaded for each side.
        let mut borders = cluster.borders().await?;
        borders.retain(|it| prefix == new_prefix && it.as_bytes().starts_with(&prefix));
        let archive = Archive::open(Location::open(self.backup.url())?).await?;
        let folder = format!("restores/{:016x}", tinykv_backup::random_id());
        let place = Location::open(&format!("{}/{folder}", archive.place.url()))?;
        let restored = with_read_protection(&archive.place, async {
            let point = past::find(&archive, moment).await?;
            let backup = async {
                let backup =
                    Box::pin(past::back_up(&archive, point, prefix.clone(), borders)).await?;
                backup.place.copy_files(&backup.manifest, &place).await?;
                Ok::<_, Failure>(backup)
            };
            let backup = backup
                .await
                .map_err(|it| it.with_line("nothing was restored"))?;
            let time = manifest::format_ms(wall_ms(&point.cut));
            // `10m-ago` and `latest` would select another cut.
            let advice = match moment {
                Moment::Cut(_) => "the same command selects this state again".to_owned(),
                _ => format!("to select this state again, give --at {time}"),
            };
            let restored =
                restore_from([&place, &backup.place], &backup.manifest, Some(time)).await;
            if self.dry_run && restored.is_ok() {
                output::print_note(&advice);
            }
            restored.map_err(|it| it.with_line(&advice))
        })
        .await;
        if let Err(error) = archive.place.delete_folder(&folder).await {
            output::print_note(&format!("the temporary backup stays for now: {error}"));
        }
        restored
    }

    /// `time` is that of the cut from which the backup was made, if it is from an archive.
    async fn restore(
        &self,
        restore: &Restore<'_>,
        time: Option<String>,
        global: &Global,
    ) -> Result<(), Failure> {
        let id = manifest::id(restore.manifest.timestamp);
        let (subject, hint) = match &time {
            Some(time) => (format!("the state of {time}"), "try an earlier time"),
            None => (format!("backup {id}"), "`backup show` lists its ranges"),
        };
        self.check_protection(restore.manifest, global).await?;
        let configuration = self.parts.plan(restore.manifest, global).await?;
        let (found, _) = run_pass(restore, Pass::Compare)
            .await
            .map_err(|it| it.with_line("nothing was restored"))?;
        let Tally {
            keys,
            bytes,
            expired,
            locks,
            equal,
            different,
            ..
        } = found;
        if keys == 0 && !restore.prefix.is_empty() {
            return Err(Failure::Refused(format!(
                "no key of {subject} begins with `{}`: {hint}",
                escaped(&restore.prefix)
            )));
        }
        let new = keys - expired - locks - equal - different;
        let plan = format!(
            "{subject} has {} ({}): {new} new, {different} to overwrite, {equal} equal, {expired} expired",
            format_count(keys, "key"),
            format_size(bytes)
        );
        let plan = match locks {
            0 => plan,
            _ => format!("{plan}, {} left out", format_count(locks, "lock")),
        };
        let removed = self.remove_others(restore, Pass::Compare, global).await?;
        let plan = if self.exact {
            format!("{plan}; {} to remove", format_count(removed, "other key"))
        } else {
            plan
        };
        let missing = missing_ranges(restore.manifest);
        let plan = plan + &describe_missing(&missing);
        let plan = [&[plan], &configuration.changes[..]].concat().join("\n");
        let outcome = json!({
            "id": id, "keys": keys, "bytes": bytes, "new": new, "overwritten": different, "equal": equal,
            "missing": missing, "removed": removed, "time": time, "locks": locks,
            "expired": expired, "dry_run": self.dry_run, "configuration_changes": configuration.changes,
        });
        if self.dry_run {
            global.show(&outcome, &plan);
            return Ok(());
        }
        output::print_note(&plan);
        if different > 0 && !self.yes {
            return Err(Failure::Refused(format!(
                "this would overwrite {}: confirm it with --yes, or restore elsewhere with --to PREFIX",
                format_count(different, "key")
            )));
        }
        if removed > 0 && !self.yes {
            return Err(Failure::Refused(format!(
                "this would remove {}: confirm it with --yes",
                format_count(removed, "key")
            )));
        }
        self.await_tokens(restore, global).await?;
        // Grants must protect the keys, and kept prefixes must limit splits, before any key arrives.
        configuration.apply(self.yes, global).await?;
        self.write_keys(restore, outcome, global).await
    }

    /// Fails if protected keys would become open, unless a flag has chosen that. A dry run only says so.
    async fn check_protection(&self, backup: &Manifest, global: &Global) -> Result<(), Failure> {
        if self.parts.with_users || self.without_users || !loses_protection(backup, global).await? {
            return Ok(());
        }
        let problem = "these keys were protected by authentication, which is off in this cluster: restore their \
            users with --with-users, run `auth enable` first, or leave the keys open with --without-users";
        if !self.dry_run {
            return Err(Failure::Refused(problem.to_owned()));
        }
        output::print_note(problem);
        Ok(())
    }

    /// Waits until the cluster's fencing tokens, which are timestamps, exceed all in the backup's data.
    async fn await_tokens(&self, restore: &Restore<'_>, global: &Global) -> Result<(), Failure> {
        let backup_ms = Timestamp(restore.manifest.timestamp).unix_ms();
        let now_ms = overview(global).await?.time_ms;
        let Some(behind_ms) = backup_ms.checked_sub(now_ms) else {
            return Ok(());
        };
        // Placement's time can run a twentieth slower than this process's.
        let wait = Duration::from_millis(behind_ms + behind_ms / 10 + 1);
        if wait <= TOKEN_WAIT_MAX {
            sleep(wait).await;
            return Ok(());
        }
        let problem = format!(
            "this cluster's time is {} before the backup's, so locks would get lower fencing tokens than earlier holders had",
            format_duration(behind_ms)
        );
        if !self.yes {
            return Err(Failure::Refused(format!(
                "{problem}: check the clocks and wait, or confirm it with --yes"
            )));
        }
        output::print_note(&problem);
        Ok(())
    }

    /// Counts or removes the keys that the backup lacks, if that was requested.
    async fn remove_others(
        &self,
        restore: &Restore<'_>,
        pass: Pass,
        global: &Global,
    ) -> Result<u64, Failure> {
        if !self.exact || pass == Pass::Add {
            return Ok(0);
        }
        let now_ms = overview(global).await?.time_ms;
        Ok(restore.remove_others(pass, now_ms).await?)
    }

    async fn write_keys(
        &self,
        restore: &Restore<'_>,
        mut outcome: serde_json::Value,
        global: &Global,
    ) -> Result<(), Failure> {
        let write = if self.yes { Pass::Write } else { Pass::Add };
        let mut signals = Signals::listen()?;
        let passes = async {
            let removed = self.remove_others(restore, write, global).await?;
            Ok((run_pass(restore, write).await?, removed))
        };
        let written = tokio::select! {
            written = Box::pin(passes) => written,
            () = signals.next() => Err(Failure::Refused("interrupted".to_owned())),
        };
        let which = match &restore.new_prefix[..] {
            [] => "the backup's keys".to_owned(),
            prefix => format!("the keys under `{}`", escaped(prefix)),
        };
        let half = format!(
            "{which} may be restored in part: --dry-run counts the rest, and the same command completes it"
        );
        let ((written, seconds), removed) = written.map_err(|it| it.with_line(&half))?;
        if written.different > 0 {
            output::print_note(&format!(
                "clients wrote {} during the restore, and those values stay: --yes overwrites them",
                format_count(written.different, "key")
            ));
        }
        outcome["kept"] = written.different.into();
        outcome["removed"] = removed.into();
        let removal = if self.exact {
            format!(" and removed {removed}")
        } else {
            String::new()
        };
        outcome["seconds"] = seconds.into();
        global.show(
            &outcome,
            &format!(
                "restored {}{removal} in {seconds:.1} s",
                format_count(
                    written.keys - written.expired - written.locks - written.different,
                    "key"
                )
            ),
        );
        Ok(())
    }
}

async fn overview(global: &Global) -> Result<OverviewResponse, Failure> {
    let link = global.link();
    Ok(link.call_until_answered(OverviewRequest::default()).await?)
}

/// Runs one pass with a progress bar. Returns its tally and its duration in seconds.
pub(crate) async fn run_pass(restore: &Restore<'_>, pass: Pass) -> Result<(Tally, f64), Failure> {
    let bar = Progress::new(Some(restore.files().iter().map(|file| file.bytes).sum()));
    let tally = restore
        .run(pass, |bytes, keys| bar.advance(bytes, keys))
        .await;
    let seconds = bar.finish().as_secs_f64();
    Ok((tally?, seconds))
}
