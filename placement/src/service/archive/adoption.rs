//! Checks whether a standby can be promoted, and applies its primary's users and settings (B13).

use prost::Message;
use tinykv_access::Policy;
use tinykv_keys::cluster_version::REMOVED_USERS_FROM;
use tinykv_process::security::{ChangeKind, Session};
use tinykv_proto::archive::{self as pb, Record};
use tinykv_proto::placement::{AdoptionPlan, Configuration};
use tonic::Status;

use super::ArchiveService;
use crate::archive::record;
use crate::collection::physical_ms;
use crate::leadership::Leadership;
use crate::service::configuration::decode;
use crate::service::plans;
use crate::state::{Adoption, Caller, Command, Reply};

/// Maximum difference between the primary's time and this cluster's, unless a promotion is forced. It is above
/// the lead of timestamps after a failover, and above the error of clocks that are kept in step.
const DIFFERENCE_MS_MAX: u64 = 10_000;

/// A plan, and the commands that execute it.
pub(super) struct PlannedAdoption {
    pub(super) plan: AdoptionPlan,
    commands: Vec<Command>,
}

impl ArchiveService {
    /// Plans a promotion with the operator's choices.
    pub(super) fn plan_adoption(
        &self,
        leadership: &Leadership,
        choices: &pb::Adoption,
        session: Option<&Session>,
    ) -> Result<PlannedAdoption, Status> {
        let own = self.member.group().state().read().clone();
        let record = record(&own);
        let is_stored = record
            .source
            .as_ref()
            .is_some_and(|it| it.has_configuration);
        let saved = Configuration::decode(own.primary_configuration().clone());
        let saved = saved.ok().filter(|_| is_stored).unwrap_or_default();
        let caller = caller(choices, session);

        let (mut adoption, mut obstacle) = (Adoption::default(), None);
        if let Some(primary) = decode(&saved.settings)?.filter(|_| !choices.keeps_settings) {
            let (mut state, mut view) = (own.clone(), leadership.coordinator().view().clone());
            let now = self.member.group().now();
            let trial = &mut |it: &Command| plans::try_or_skip(it, &mut state, &mut view, now);
            adoption.add_settings(&own, &primary, trial);
        }
        let drops_authentication = saved.requires_authentication && !own.policy().is_enabled;
        match decode(&saved.users)? {
            _ if choices.keeps_users => adoption.warnings.extend(drops_authentication.then(|| {
                "this cluster will serve without authentication, which the primary requires"
                    .to_owned()
            })),
            Some(primary) => {
                let mut users = Policy::clone(&primary.policy());
                if own.cluster_version() < REMOVED_USERS_FROM {
                    users.removed.clear();
                }
                obstacle = adoption.add_users(&own.policy(), &users, caller).err()
            }
            None if drops_authentication => {
                obstacle = Some("the primary requires authentication, but its archive has no users: enable it here, or give the primary `archive start URL --with-users`".to_owned());
            }
            None => adoption.warnings.extend(
                is_stored
                    .then(|| "the archive has no users, so this cluster keeps its own".to_owned()),
            ),
        }
        let mut obstacle =
            obstacle.map(|it| it + "; --without-users keeps this cluster's own users");
        match self.clock_problem(&record) {
            Some(problem) if !choices.is_forced => {
                obstacle = Some(format!("{problem}; --force accepts that"));
            }
            problem => adoption.warnings.extend(problem),
        }

        let (commands, changes) = adoption.steps.into_iter().unzip();
        let plan = AdoptionPlan {
            changes,
            warnings: adoption.warnings,
            obstacle: obstacle.unwrap_or_default(),
            has_users: !saved.users.is_empty(),
            has_settings: !saved.settings.is_empty(),
            enables_authentication: adoption.enables_authentication,
            caller: match caller {
                Caller::User(name) => name.to_owned(),
                Caller::Anonymous | Caller::Process => String::new(),
            },
            policy_revision: own.policy().revision,
        };
        Ok(PlannedAdoption { plan, commands })
    }

    /// Executes a plan. The caller holds the lock for revisions of the policy.
    pub(super) async fn adopt(
        &self,
        PlannedAdoption { plan, commands }: PlannedAdoption,
        session: Option<Session>,
    ) -> Result<AdoptionPlan, Status> {
        if !plan.obstacle.is_empty() {
            return Err(Status::failed_precondition(plan.obstacle));
        }
        let line = session.filter(|_| !commands.is_empty());
        let action = format!("promotion: {}", plan.changes.join("; "));
        let line = line.map(|it| it.begin_change(ChangeKind::Administrative, action));
        let executed = async {
            for command in &commands {
                if let Reply::Refused(refusal) = self.member.execute(command).await? {
                    return Err(Status::failed_precondition(refusal.to_string()));
                }
            }
            Ok(())
        };
        let executed = executed.await;
        if let Some(line) = line {
            line.end(executed.as_ref().err().map(Status::message));
        }
        executed.map(|()| AdoptionPlan {
            policy_revision: self.member.group().state().read().policy().revision,
            ..plan
        })
    }

    /// Describes a difference between the times of the two clusters that would make keys expire early.
    ///
    /// Expiries are in the primary's time, and a promoted standby compares them with its own.
    fn clock_problem(&self, record: &Record) -> Option<String> {
        let (cut, group) = (record.cut?, self.member.group());
        let (cut_ms, own_ms) = (physical_ms(cut.timestamp), group.time_ms());
        let lead_ms = cut_ms.saturating_sub(own_ms);
        if lead_ms > DIFFERENCE_MS_MAX {
            let lead = rounded(lead_ms);
            return Some(format!(
                "the archive is {lead} ahead of this cluster's clock, so new keys would expire that much early, and abandoned locks that much late: check both clocks"
            ));
        }

        // A cut may be of any age, so only its distance from the primary's wall clock shows a lag.
        let own_lag_ms = (group.wall_clock().as_millis() as u64).saturating_sub(own_ms);
        let lag_ms = cut.wall_ms.saturating_sub(cut_ms + own_lag_ms);
        (lag_ms > DIFFERENCE_MS_MAX).then(|| {
            format!(
                "the primary's time is {} behind its wall clock, so keys would expire that much early here: wait until it has caught up, or use `restore --at latest`, which keeps their time to live",
                rounded(lag_ms)
            )
        })
    }
}

/// Formats a number of milliseconds in one unit.
fn rounded(ms: u64) -> String {
    match ms / 1_000 {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7_200 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3_600),
    }
}

/// Returns the identity that a promotion must not lock out. A coordinator acts for the operator.
fn caller<'a>(choices: &'a pb::Adoption, session: Option<&'a Session>) -> Caller<'a> {
    match session.and_then(Session::name) {
        None => Caller::Anonymous,
        Some(name) if !session.is_some_and(Session::is_process) => Caller::User(name),
        Some(_) if choices.caller.is_empty() => Caller::Process,
        Some(_) => Caller::User(&choices.caller),
    }
}
