//! Conversions of placement rules and labels.

use tinykv_proto::metapb::StoreLabel;
use tinykv_proto::placement::{self, change_rule_request::Change};

use crate::state::{Command, PlacementRule};
use crate::view::Usage;

/// Converts a rule from its message.
pub fn rule_from_proto(rule: placement::PlacementRule) -> PlacementRule {
    PlacementRule {
        prefix: rule.prefix,
        replicas: Some(rule.replicas).filter(|it| *it > 0),
        leaders: labels_from_proto(rule.leaders),
        required: labels_from_proto(rule.required),
    }
}

/// Converts a rule into its message.
pub fn rule_to_proto(rule: &PlacementRule) -> placement::PlacementRule {
    placement::PlacementRule {
        prefix: rule.prefix.clone(),
        replicas: rule.replicas.unwrap_or(0),
        leaders: labels_to_proto(rule.leaders.iter()),
        required: labels_to_proto(rule.required.iter()),
    }
}

pub(crate) fn usage_from_proto(usage: placement::PrefixUsage) -> Usage {
    Usage {
        regions: usage.regions,
        size_bytes: usage.size_bytes,
        keys: usage.keys,
        read_bytes_per_second: usage.read_bytes_per_second,
        written_bytes_per_second: usage.written_bytes_per_second,
    }
}

pub(crate) fn usage_to_proto(usage: Usage) -> placement::PrefixUsage {
    placement::PrefixUsage {
        regions: usage.regions,
        size_bytes: usage.size_bytes,
        keys: usage.keys,
        read_bytes_per_second: usage.read_bytes_per_second,
        written_bytes_per_second: usage.written_bytes_per_second,
    }
}

pub(crate) fn rule_command(request: placement::ChangeRuleRequest) -> Result<Command, &'static str> {
    Ok(match request.change.ok_or("the request names no change")? {
        Change::Set(rule) => Command::SetRule(rule_from_proto(rule)),
        Change::Remove(prefix) => Command::RemoveRule { prefix },
    })
}

pub(crate) fn labels_from_proto<T: FromIterator<(String, String)>>(labels: Vec<StoreLabel>) -> T {
    labels.into_iter().map(|it| (it.key, it.value)).collect()
}

pub(crate) fn labels_to_proto<'a>(
    labels: impl Iterator<Item = (&'a String, &'a String)>,
) -> Vec<StoreLabel> {
    labels
        .map(|(key, value)| StoreLabel {
            key: key.clone(),
            value: value.clone(),
        })
        .collect()
}
