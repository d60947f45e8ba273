//! Placement rules: the number of replicas, their stores and the preferred leaders of a prefix.
//!
//! A prefix covers raw and transactional keys, without a keyspace and in the keyspace DEFAULT. These
//! are up to four *ranges* of routing keys. Each is itself a prefix, so two ranges are nested or
//! disjoint. A region follows the innermost range that encloses it. A new rule therefore applies only
//! after the splits at its bounds, and never takes replicas from other keys.

mod commands;

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use tinykv_keys::memcomparable::encode_prefix;
use tinykv_keys::{Bounds, Database, KeyspaceMode, prefixed_key};
use tinykv_replica::{Decoder, Encoder, FormatError, Region};

use super::Selector;
use super::kept_prefixes::prefix_end;

/// The placement of the keys with a prefix. An unset part is inherited from the rule of a shorter prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlacementRule {
    /// Empty for the whole cluster.
    pub prefix: Bytes,
    /// The number of voters. That of the cluster is the setting `replica_count`.
    pub replicas: Option<u32>,
    /// The stores that lead if they can.
    pub leaders: Selector,
    /// The stores that may have replicas.
    pub required: Selector,
}

/// All rules, by prefix and by routing key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlacementRules {
    /// The rules as they were set.
    declared: BTreeMap<Bytes, PlacementRule>,
    /// The same rules with their inherited parts.
    resolved: Vec<PlacementRule>,
    /// The ranges that contain the keys from each bound to the next, innermost first. Each is given
    /// by its end and its position in `resolved`.
    segments: BTreeMap<Bytes, Vec<(Bytes, usize)>>,
}

impl PlacementRule {
    /// Returns the rule's name in messages.
    pub fn name(&self) -> String {
        if self.prefix.is_empty() {
            "the cluster's rule".to_owned()
        } else {
            format!("the rule for `{}`", tinykv_keys::escaped(&self.prefix))
        }
    }

    /// Returns the start and the end of each range. An empty end is unbounded.
    pub fn ranges(&self) -> Vec<[Bytes; 2]> {
        let mut starts = vec![self.prefix.to_vec()];
        if !self.prefix.is_empty() && !self.prefix.starts_with(Database::RESERVED) {
            let modes = [KeyspaceMode::Raw, KeyspaceMode::Transactional];
            let keys = modes
                .into_iter()
                .filter_map(|mode| prefixed_key(mode, 0, &self.prefix));
            starts.push(encode_prefix(&self.prefix));
            starts.extend(keys.map(|key| encode_prefix(&key)));
            starts.dedup();
        }
        let range = |start: Vec<u8>| {
            let end = prefix_end(&start).unwrap_or_default();
            [start.into(), end.into()]
        };
        starts.into_iter().map(range).collect()
    }

    fn inherit(mut self, parent: &PlacementRule) -> PlacementRule {
        self.replicas = self.replicas.or(parent.replicas);
        for (own, inherited) in [
            (&mut self.leaders, &parent.leaders),
            (&mut self.required, &parent.required),
        ] {
            if own.is_empty() {
                own.clone_from(inherited);
            }
        }
        self
    }

    pub(super) fn encode(&self, out: &mut Encoder) {
        out.bytes(&self.prefix);
        out.u32(self.replicas.unwrap_or(0));
        for selector in [&self.leaders, &self.required] {
            out.list(Vec::from_iter(selector.iter()), |out, (key, value)| {
                out.bytes(key);
                out.bytes(value);
            });
        }
    }

    pub(super) fn decode(from: &mut Decoder<'_>) -> Result<PlacementRule, FormatError> {
        Ok(PlacementRule {
            prefix: from.bytes()?,
            replicas: Some(from.u32()?).filter(|it| *it > 0),
            leaders: from.list(|from| Ok((from.text()?, from.text()?)))?,
            required: from.list(|from| Ok((from.text()?, from.text()?)))?,
        })
    }
}

/// Lists the parts that are set, as in `5 replicas; leaders on zone=a`.
impl fmt::Display for PlacementRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = [
            self.replicas
                .map(|it| format!("{it} replica{}", if it == 1 { "" } else { "s" })),
            (!self.required.is_empty()).then(|| format!("only on {}", self.required)),
            (!self.leaders.is_empty()).then(|| format!("leaders on {}", self.leaders)),
        ];
        f.write_str(&Vec::from_iter(parts.into_iter().flatten()).join("; "))
    }
}

impl PlacementRules {
    /// Returns the rules with their inherited parts, by prefix.
    pub fn resolved(&self) -> &[PlacementRule] {
        &self.resolved
    }

    /// Returns the rule of the whole cluster.
    pub fn of_cluster(&self) -> Option<&PlacementRule> {
        self.resolved.first().filter(|it| it.prefix.is_empty())
    }

    /// Returns the rule that a region follows, with its inherited parts.
    pub fn of_region(&self, region: &Region) -> Option<&PlacementRule> {
        let (_, ranges) = self
            .segments
            .range::<Bytes, _>(..=&region.start)
            .next_back()?;
        let bounds = Bounds::new(&region.start, &region.end);
        let (_, position) = ranges
            .iter()
            .find(|(end, _)| Bounds::new(&[], end).encloses(&bounds))?;
        Some(&self.resolved[*position])
    }

    /// Returns the routing keys at which regions must start, in order.
    pub fn bounds(&self) -> impl Iterator<Item = &Bytes> {
        self.segments.keys()
    }

    /// Returns whether a region must start at this routing key.
    pub fn is_bound(&self, key: &[u8]) -> bool {
        self.segments.contains_key(key)
    }

    /// Returns the rules as they were set, by prefix.
    pub(super) fn declared(&self) -> &BTreeMap<Bytes, PlacementRule> {
        &self.declared
    }
}

/// Of two rules with the same prefix, the later one counts.
impl FromIterator<PlacementRule> for PlacementRules {
    fn from_iter<I: IntoIterator<Item = PlacementRule>>(rules: I) -> PlacementRules {
        let mut declared = BTreeMap::new();
        declared.extend(rules.into_iter().map(|it| (it.prefix.clone(), it)));
        let (mut resolved, mut ranges) = (Vec::new(), BTreeMap::new());
        for (position, rule) in declared.values().enumerate() {
            let parents = declared
                .values()
                .rev()
                .filter(|it| rule.prefix.starts_with(&it.prefix));
            resolved.push(parents.fold(rule.clone(), PlacementRule::inherit));
            ranges.extend(
                rule.ranges()
                    .into_iter()
                    .map(|[start, end]| (start, (end, position))),
            );
        }
        let bounds = ranges.iter().flat_map(|(start, (end, _))| [start, end]);
        let segments = bounds.map(|bound| {
            let around = ranges
                .iter()
                .rev()
                .filter(|(start, _)| bound.starts_with(start));
            (
                bound.clone(),
                around.map(|(_, range)| range.clone()).collect(),
            )
        });
        PlacementRules {
            declared,
            resolved,
            segments: segments.collect(),
        }
    }
}

#[cfg(test)]
impl PlacementRule {
    /// Builds a rule from the text of its parts. 0 and empty text leave a part unset.
    pub(crate) fn parse(
        prefix: impl AsRef<[u8]>,
        replicas: u32,
        leaders: &str,
        required: &str,
    ) -> PlacementRule {
        let selector = |text: &str| {
            let labels = text.split(',').filter_map(|it| it.split_once('='));
            labels
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .collect()
        };
        PlacementRule {
            prefix: Bytes::copy_from_slice(prefix.as_ref()),
            replicas: (replicas > 0).then_some(replicas),
            leaders: selector(leaders),
            required: selector(required),
        }
    }
}
