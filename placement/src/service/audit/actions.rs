//! The sentences that describe administrative requests. No request carries a key's value.

use std::time::{Duration, UNIX_EPOCH};

use tinykv_proto::placement::{
    Eviction, Keeping, Leaving, add_operator_request, backups_request, change_members_request,
    change_rule_request,
};
use tinykv_proto::{pdpb, placement};

use crate::convert::rules::rule_from_proto;
use crate::state::PlacementRule;

/// A request that may change the cluster.
pub(in crate::service) trait Action {
    /// Describes the requested change, or returns `None` for a request that only reads.
    fn action(&self) -> Option<String>;
}

impl Action for placement::AddOperatorRequest {
    fn action(&self) -> Option<String> {
        use add_operator_request::Action::*;
        let region = match self.region_id {
            0 => format!("the region of {}", quoted(&self.key)),
            id => format!("region {id}"),
        };
        let action = match self.action.as_ref()? {
            Split(split) if split.keys.is_empty() => format!("split {region} in the middle"),
            Split(split) => format!(
                "split {region} at {}",
                list(split.keys.iter().map(|it| quoted(it)))
            ),
            TransferLeader(to) => {
                format!("transfer the leader of {region} to {}", store(to.store_id))
            }
            AddPeer(on) => format!("add a peer of {region} on {}", store(on.store_id)),
            RemovePeer(from) => format!("remove the peer of {region} on {}", store(from.store_id)),
            MovePeer(it) => format!(
                "move a peer of {region} from {} to {}",
                store(it.from_store_id),
                store(it.to_store_id)
            ),
            Merge(it) => format!("merge {region} into region {}", it.target_region_id),
        };
        Some(action + if self.pin { ", and pin it" } else { "" })
    }
}

impl Action for placement::CancelOperatorRequest {
    fn action(&self) -> Option<String> {
        Some(match self.operator_id {
            0 => format!("cancel the operator of region {}", self.region_id),
            id => format!("cancel operator {id}"),
        })
    }
}

impl Action for placement::ConfigureRequest {
    fn action(&self) -> Option<String> {
        (!self.name.is_empty()).then(|| format!("set {} to {}", self.name, self.value))
    }
}

impl Action for placement::DrainRequest {
    fn action(&self) -> Option<String> {
        match self.leaving() {
            Leaving::Look => None,
            Leaving::Begin => Some(format!("drain store {}", self.store_id)),
            Leaving::End => Some(format!("cancel the drain of store {}", self.store_id)),
        }
    }
}

impl Action for placement::EvictLeadersRequest {
    fn action(&self) -> Option<String> {
        match self.eviction() {
            Eviction::Look => None,
            Eviction::Begin => Some(format!("evict the leaders of store {}", self.store_id)),
            Eviction::End => Some(format!("let store {} lead again", self.store_id)),
        }
    }
}

impl Action for placement::ScatterRequest {
    fn action(&self) -> Option<String> {
        self.begin.then(|| match &self.region_ids[..] {
            [] => "scatter all regions".to_owned(),
            ids => format!("scatter regions {}", list(ids)),
        })
    }
}

impl Action for placement::GiveUpRequest {
    fn action(&self) -> Option<String> {
        let ranges = self.confirmed.iter().map(|it| {
            let end = match &it.end_key[..] {
                [] => "the end".to_owned(),
                key => quoted(key),
            };
            format!("from {} to {end}", quoted(&it.start_key))
        });
        (!self.confirmed.is_empty()).then(|| format!("give up the keys {}", list(ranges)))
    }
}

impl Action for placement::LabelStoreRequest {
    fn action(&self) -> Option<String> {
        let labels = (self.labels.iter()).map(|it| format!("{}={}", it.key, it.value));
        (!self.labels.is_empty())
            .then(|| format!("label store {} with {}", self.store_id, list(labels)))
    }
}

impl Action for placement::ChangeMembersRequest {
    fn action(&self) -> Option<String> {
        use change_members_request::Change::*;
        Some(match self.change.as_ref()? {
            Add(member) => format!("add member {} at {}", member.name, member.url),
            Remove(id) => format!("remove member {id}"),
            TransferTo(id) => format!("transfer placement's leader to member {id}"),
        })
    }
}

impl Action for placement::KeepPrefixRequest {
    fn action(&self) -> Option<String> {
        let prefix = quoted(&self.prefix);
        match self.keeping() {
            Keeping::Look => None,
            Keeping::Begin => Some(format!("keep the prefix {prefix} in one region")),
            Keeping::End => Some(format!("stop keeping the prefix {prefix} in one region")),
        }
    }
}

impl Action for placement::PinsRequest {
    fn action(&self) -> Option<String> {
        let parts = [("pin", &self.pin), ("release the pins at", &self.release)];
        let parts = parts.into_iter().filter(|(_, bounds)| !bounds.is_empty());
        let parts = parts.map(|(verb, bounds)| {
            let bounds = list(bounds.iter().map(|it| quoted(it)));
            format!("{verb} {bounds}")
        });
        Some(Vec::from_iter(parts).join("; ")).filter(|it| !it.is_empty())
    }
}

impl Action for placement::ChangeRuleRequest {
    fn action(&self) -> Option<String> {
        use change_rule_request::Change::*;
        Some(match self.change.clone()? {
            Set(rule) => {
                let rule = rule_from_proto(rule);
                match rule.to_string() {
                    parts if parts.is_empty() => format!("set {}", rule.name()),
                    parts => format!("set {}: {parts}", rule.name()),
                }
            }
            Remove(prefix) => {
                let rule = PlacementRule {
                    prefix,
                    ..PlacementRule::default()
                };
                format!("remove {}", rule.name())
            }
        })
    }
}

impl Action for placement::RemoveTombstonesRequest {
    fn action(&self) -> Option<String> {
        Some(match self.store_id {
            0 => "remove all tombstones of stores".to_owned(),
            id => format!("remove the tombstone of store {id}"),
        })
    }
}

impl Action for placement::ExportConfigurationRequest {
    fn action(&self) -> Option<String> {
        (self.with_users).then(|| "export the users, with the hashes of their secrets".to_owned())
    }
}

impl Action for placement::BackupsRequest {
    fn action(&self) -> Option<String> {
        use backups_request::Change::*;
        Some(match self.change.as_ref()? {
            Schedule(it) if it.url.is_empty() => "stop the schedule of backups".to_owned(),
            Schedule(it) => {
                let every = humantime::format_duration(Duration::from_millis(it.every_ms));
                let options = [
                    (it.keep > 0, &*format!(", keep {}", it.keep)),
                    (it.is_per_region, ", per region"),
                    (it.without_users, ", without users"),
                    (it.without_settings, ", without settings"),
                ];
                let options = options.map(|(is_set, text)| if is_set { text } else { "" });
                format!(
                    "schedule backups to {} every {every}{}",
                    it.url,
                    options.concat()
                )
            }
            Result(it) if it.error.is_empty() => format!("record a complete backup in {}", it.url),
            Result(it) => format!("record that a backup failed: {}", it.error),
            VerifiedMs(ms) => format!("record that the backup of {} is verified", time(*ms)),
            Loss(it) => format!(
                "record that the backups of {} are removed or damaged",
                list(it.lost_ms.iter().copied().map(time))
            ),
        })
    }
}

impl Action for pdpb::PutClusterConfigRequest {
    fn action(&self) -> Option<String> {
        let count = self.cluster.as_ref().map_or(0, |it| it.max_peer_count);
        Some(format!("set replica_count to {count}"))
    }
}

impl Action for pdpb::UpdateGcSafePointRequest {
    fn action(&self) -> Option<String> {
        Some(format!("raise the safe point to {}", self.safe_point))
    }
}

impl Action for pdpb::UpdateServiceGcSafePointRequest {
    fn action(&self) -> Option<String> {
        let service = quoted(&self.service_id);
        Some(match self.ttl {
            ..=0 => format!("release the history that {service} holds"),
            seconds => format!(
                "hold the history from timestamp {} for {service} for {seconds} s",
                self.safe_point
            ),
        })
    }
}

fn store(id: u64) -> String {
    match id {
        0 => "any store".to_owned(),
        id => format!("store {id}"),
    }
}

fn quoted(key: &[u8]) -> String {
    format!("`{}`", tinykv_keys::escaped(key))
}

fn list(items: impl IntoIterator<Item: ToString>) -> String {
    Vec::from_iter(items.into_iter().map(|it| it.to_string())).join(", ")
}

fn time(unix_ms: u64) -> String {
    /// The last millisecond of the year 9999, after which formatting fails.
    const UNIX_MS_MAX: u64 = 253_402_300_799_999;
    let time = UNIX_EPOCH + Duration::from_millis(unix_ms.min(UNIX_MS_MAX));
    humantime::format_rfc3339_seconds(time).to_string()
}
