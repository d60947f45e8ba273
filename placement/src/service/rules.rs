//! The RPC that changes placement rules, and their part of the overview.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tinykv_proto::placement::{ChangeRuleRequest, ChangeRuleResponse, PlacementRuleStatus};
use tonic::Status;

use super::Service;
use crate::convert::rules::{rule_command, rule_to_proto, usage_to_proto};
use crate::schedule::{Cluster, ClusterModel, repairs_blocked_by_rules};
use crate::state::{PlacementRule, State};
use crate::view::Purpose;

impl Service {
    pub(super) async fn apply_rule_change(
        &self,
        request: ChangeRuleRequest,
    ) -> Result<ChangeRuleResponse, Status> {
        self.require_leadership().await?;
        let header = self.operator_header(request.header.as_ref())?;
        let command = rule_command(request).map_err(Status::invalid_argument)?;
        let header = self.change(header, &command).await?;
        Ok(ChangeRuleResponse {
            header: Some(header),
        })
    }
}

/// Returns how far each rule is met, and the use of its keys.
pub(super) fn statuses(
    state: &State,
    view: &ClusterModel,
    now: Duration,
) -> Vec<PlacementRuleStatus> {
    let cluster = Cluster::new(view, state.settings(), now);
    let (mut statuses, mut pending) = (BTreeMap::new(), BTreeMap::<_, Vec<_>>::new());
    for (rule, usage) in view.usage_by_rule(now) {
        let bounds = rule.ranges().into_iter().flatten();
        let unsplit = bounds.filter_map(|bound| {
            view.regions
                .containing(&bound)
                .filter(|it| it.region.start != bound)
        });
        let unsplit = BTreeSet::from_iter(unsplit.map(|it| it.region.id)).len() as u64;
        let replicas = rule.replicas.or(Some(view.replicas_wanted));
        let status = PlacementRuleStatus {
            rule: Some(rule_to_proto(&PlacementRule {
                replicas,
                ..rule.clone()
            })),
            regions: unsplit,
            regions_pending: unsplit,
            leaders_elsewhere: 0,
            obstacle: state.rule_obstacle(rule).unwrap_or_default(),
            usage: usage.map(usage_to_proto),
        };
        statuses.insert(&rule.prefix, status);
    }
    for region in view.regions.values() {
        let Some(rule) = view.rules.of_region(&region.region) else {
            continue;
        };
        let is_placed = region.voters().count() == view.voters_wanted(region) as usize
            && region
                .region
                .peers
                .iter()
                .all(|it| cluster.is_allowed(region, it.store));
        let is_led_there = rule.leaders.is_empty()
            || region
                .leader
                .is_some_and(|it| cluster.is_preferred(region, it.store));
        let status = statuses
            .get_mut(&rule.prefix)
            .expect("every rule has a status");
        status.regions += 1;
        status.regions_pending += u64::from(!is_placed);
        status.leaders_elsewhere += u64::from(!is_led_there);
        if !is_placed {
            pending.entry(&rule.prefix).or_default().push(region);
        }
    }
    for (prefix, regions) in pending {
        let shortfall = cluster.shortfall(regions.into_iter(), None, Purpose::Required);
        if let Some(status) = statuses.get_mut(prefix)
            && status.obstacle.is_empty()
            && shortfall.without_room > 0
        {
            status.obstacle = shortfall.to_string();
        }
    }
    for (prefix, count) in repairs_blocked_by_rules(cluster) {
        if let Some(status) = statuses.get_mut(prefix)
            && status.obstacle.is_empty()
        {
            let mut rules = view.rules.resolved().iter();
            let rule = rules
                .find(|it| it.prefix == *prefix)
                .expect("it has a status");
            let labels = &rule.required;
            let plural = if count == 1 { "" } else { "s" };
            status.obstacle = format!(
                "it blocks the repair of {count} region{plural}: start another store with {labels}"
            );
        }
    }
    statuses.into_values().collect()
}
