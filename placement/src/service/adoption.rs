//! Checks whether a standby can be promoted, and applies its primary's users and settings (B13).

use prost::Message;
use tinykv_access::Policy;
use tinykv_keys::cluster_version::REMOVED_USERS_FROM;
use tinykv_process::security::{ChangeKind, Session};
use tinykv_proto::archive::{self as pb, Record};
use tinykv_proto::placement::{AdoptionPlan, Configuration};
use tonic::Status;

use super::archive::SKIP_MS_MAX;
use super::configuration::decode;
use super::{Service, plans};
use crate::archive::record;
use crate::collection::physical_ms;
use crate::leadership::Leadership;
use crate::state::{Adoption, Caller, Command, Reply};

/// An archive that is further ahead of this cluster's time gets a warning.
const LEAD_MS_MAX: u64 = 60_000;

/// A plan, and the commands that execute it.
pub(super) struct PlannedAdoption {
    pub(super) plan: AdoptionPlan,
    commands: Vec<Command>,
}

impl Service {
    /// Plans a promotion with the operator's choices.
    pub(super) fn plan_adoption(
        &self,
        leadership: &Leadership,
        choices: &pb::Adoption,
        session: Option<&Session>,
    ) -> Result<PlannedAdoption, Status> {
        let own = self.group().state().read().clone();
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
            let now = self.group().now();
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
            Some((SKIP_MS_MAX.., text)) if !choices.is_forced => {
                obstacle = Some(format!("{text}; check both clocks, or give --force"));
            }
            problem => adoption.warnings.extend(problem.map(|it| it.1)),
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
                if let Reply::Refused(refusal) = self.execute(command).await? {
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
            policy_revision: self.group().state().read().policy().revision,
            ..plan
        })
    }

    /// Returns the lead of the standby's cut over this cluster's time, and its description, if it matters.
    fn clock_problem(&self, record: &Record) -> Option<(u64, String)> {
        let lead_ms = physical_ms(record.cut?.timestamp).checked_sub(self.group().time_ms())?;
        let lead = match lead_ms / 60_000 {
            minutes @ ..120 => format!("{minutes} min"),
            minutes => format!("{} h", minutes / 60),
        };
        let text = format!(
            "the archive is {lead} ahead of this cluster's clock, so keys would expire that much early, and abandoned locks that much late"
        );
        (lead_ms > LEAD_MS_MAX).then_some((lead_ms, text))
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
