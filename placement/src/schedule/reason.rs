//! The reasons for scheduling decisions, in a form readable by people and programs.

use std::fmt;

use tinykv_raft::GroupId;
use tinykv_replica::StoreId;

use super::scores::LISTED_STORES_MAX;

/// The rule that fired.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    /// The region has fewer voters than configured.
    MissingReplica,
    /// The region has a learner and lacks a voter.
    UnfinishedReplica,
    /// A voter is on a store that is down.
    DownReplica,
    /// A store reports that its peer is damaged.
    DamagedReplica,
    /// A voter is on a store that is being drained.
    OfflineReplica,
    /// A voter is on a store without the labels that its placement rule requires.
    RequiredLabels,
    /// The region has more voters than configured.
    ExtraReplica,
    /// The region has a learner that is not needed.
    ExtraLearner,
    /// The region's leader is on a store that must not have leaders.
    EvictLeaders,
    /// A voter is on a store that is low on space.
    LowSpace,
    /// A placement rule begins or ends inside the region.
    RuleBounds,
    /// The leader is not on a store that its placement rule prefers.
    PreferredLeader,
    /// The leader is not on its pinned store.
    PinnedLeader,
    /// No voter is on a store that the placement rule prefers for leaders.
    PreferredReplica,
    /// Replicas are closer to each other than they need to be.
    BadIsolation,
    /// An administrator requested that the region be scattered.
    Scatter,
    /// One store leads more regions than another.
    BalanceLeaders,
    /// One store holds more regions or bytes than another.
    BalanceRegions,
    /// A hot region is on a store that has more load than another.
    HotRegion,
    /// Two adjacent regions are small.
    MergeSmall,
    /// An administrator requested the action.
    Manual,
}

impl Rule {
    /// All rules in order of importance, each with its description.
    pub const ALL: [(Rule, &str); 21] = [
        (Rule::Manual, "executes a manual command"),
        (Rule::UnfinishedReplica, "promotes a learner"),
        (Rule::ExtraLearner, "removes a learner that is not needed"),
        (Rule::MissingReplica, "adds voters up to replica_count"),
        (Rule::ExtraReplica, "removes voters above replica_count"),
        (Rule::DownReplica, "replaces peers after down_after_ms"),
        (Rule::DamagedReplica, "replaces damaged peers"),
        (Rule::OfflineReplica, "empties stores that are drained"),
        (
            Rule::RequiredLabels,
            "moves peers to the stores that `rule set` requires",
        ),
        (
            Rule::EvictLeaders,
            "moves leaders off evicted, full or slow stores",
        ),
        (
            Rule::LowSpace,
            "moves peers off stores that are low on space",
        ),
        (
            Rule::RuleBounds,
            "splits regions at the prefixes of `rule set`",
        ),
        (
            Rule::PreferredLeader,
            "moves leaders to the stores that `rule set` prefers",
        ),
        (Rule::PinnedLeader, "returns leaders to their pinned stores"),
        (Rule::BadIsolation, "keeps replicas apart by labels"),
        (
            Rule::PreferredReplica,
            "gives each region a peer on one of those stores",
        ),
        (Rule::Scatter, "spreads regions on request"),
        (Rule::HotRegion, "spreads load; hot_limit 0 ends it"),
        (
            Rule::BalanceRegions,
            "evens out the regions and bytes of stores",
        ),
        (Rule::BalanceLeaders, "evens out the leaders of stores"),
        (Rule::MergeSmall, "merges neighbours; merge_limit 0 ends it"),
    ];

    /// Returns the rule's name for logs and status output.
    pub fn name(self) -> &'static str {
        match self {
            Rule::MissingReplica => "missing-replica",
            Rule::UnfinishedReplica => "unfinished-replica",
            Rule::DownReplica => "down-replica",
            Rule::DamagedReplica => "damaged-replica",
            Rule::OfflineReplica => "offline-replica",
            Rule::RequiredLabels => "required-labels",
            Rule::ExtraReplica => "extra-replica",
            Rule::ExtraLearner => "extra-learner",
            Rule::EvictLeaders => "evict-leaders",
            Rule::LowSpace => "low-space",
            Rule::RuleBounds => "rule-bounds",
            Rule::PreferredLeader => "preferred-leader",
            Rule::PinnedLeader => "pinned-leader",
            Rule::PreferredReplica => "preferred-replica",
            Rule::BadIsolation => "bad-isolation",
            Rule::Scatter => "scatter",
            Rule::BalanceLeaders => "balance-leaders",
            Rule::BalanceRegions => "balance-regions",
            Rule::HotRegion => "hot-region",
            Rule::MergeSmall => "merge-small",
            Rule::Manual => "manual",
        }
    }

    /// Returns whether the rule repairs a region with missing, failed or surplus replicas.
    pub fn is_repair(self) -> bool {
        match self {
            Rule::MissingReplica
            | Rule::UnfinishedReplica
            | Rule::DownReplica
            | Rule::DamagedReplica
            | Rule::OfflineReplica
            | Rule::RequiredLabels
            | Rule::ExtraReplica
            | Rule::ExtraLearner => true,
            Rule::EvictLeaders
            | Rule::LowSpace
            | Rule::RuleBounds
            | Rule::PreferredLeader
            | Rule::PinnedLeader
            | Rule::PreferredReplica
            | Rule::BadIsolation
            | Rule::Scatter
            | Rule::BalanceLeaders
            | Rule::BalanceRegions
            | Rule::HotRegion
            | Rule::MergeSmall
            | Rule::Manual => false,
        }
    }
}

/// A rule with its inputs, its choice and the rejected candidates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reason {
    /// The rule that fired.
    pub rule: Rule,
    /// The inputs that made the rule fire.
    pub facts: Vec<Fact>,
    /// The chosen store and its score. Lower is better.
    pub chosen: Option<(StoreId, i64)>,
    /// The rejected stores, each with its reason.
    pub rejected: Vec<RejectedStore>,
    /// For a merge, the regions adjacent to the source.
    pub neighbours: Vec<Neighbour>,
}

impl Reason {
    /// Creates a reason with no store chosen yet.
    pub(crate) fn new(rule: Rule, facts: Vec<Fact>) -> Reason {
        Reason {
            rule,
            facts,
            chosen: None,
            rejected: Vec::new(),
            neighbours: Vec::new(),
        }
    }
}

/// A candidate target of a merge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Neighbour {
    /// The candidate region.
    pub region: GroupId,
    /// Whether it was chosen as the target.
    pub is_chosen: bool,
    /// Its score, or the reason why it was not eligible.
    pub why: Rejection,
}

/// A named number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fact {
    /// The name of the measured quantity.
    pub name: &'static str,
    /// The measured value.
    pub value: u64,
}

impl Fact {
    /// Builds facts from pairs of name and value.
    pub(super) fn list<const N: usize>(facts: [(&'static str, u64); N]) -> Vec<Fact> {
        facts.map(|(name, value)| Fact { name, value }).to_vec()
    }
}

/// A store that was considered and not chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RejectedStore {
    /// The rejected store.
    pub store: StoreId,
    /// The reason for rejecting it.
    pub why: Rejection,
}

/// The reason why a store or region was not chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// The candidate was eligible, but another had a better (lower) score.
    Score(i64),
    /// The store already has a peer of the region.
    HasPeer,
    /// The store has no peer of the region, so it cannot lead.
    NoPeer,
    /// The store is not up.
    NotUp,
    /// The store is being drained.
    Draining,
    /// Other stores cannot reach the store.
    Unreachable,
    /// The store reports that it is busy, or the region has other work.
    Busy,
    /// The store is shutting down.
    Stopping,
    /// An operator of the region recently got stuck on the store.
    Avoided,
    /// The store's disk is full.
    NoSpace,
    /// The region would leave the store too little free space.
    NoRoom,
    /// Another store has more free space.
    LessRoom,
    /// The move would leave the stores' bytes less even.
    UnevenBytes,
    /// The store has too little memory for another region.
    NoMemory,
    /// The store has reached its limit of concurrent peer additions.
    AdditionLimit,
    /// The store has reached its addition limit, which is reduced because it is or recently was
    /// slow. Holds its slow score.
    Slow(u64),
    /// The store has not sent heartbeats without a gap for long enough.
    NotSteady,
    /// The store's peer of the region is not a caught-up voter.
    NotCaughtUp,
    /// The store's disk is stalled or very slow.
    Stalled,
    /// The store gets far less processor time than the others.
    Starved,
    /// Leaders are being evicted from the store.
    Evicted,
    /// A replica on the store would be too close to the others.
    Isolation,
    /// The region's placement rule excludes the store, or prefers another.
    PlacementRule,
    /// A pin keeps the replica, the leader or the bound in place.
    Pinned,
    /// Removing the store's peer would leave too few healthy voters.
    Needed,
    /// Another peer is unhealthy, misplaced or closer to the rest, or this one leads.
    MoreUseful,
    /// The boundary to the region is the edge of a keyspace or of a placement rule, or a gap.
    Border,
    /// The region is too large to merge.
    NotSmall,
    /// The two regions are too large together.
    TooLarge,
    /// The stores would split the merged region again because of its size or load.
    WouldBeSplit,
    /// The region was split recently.
    RecentlySplit,
    /// The region is hot.
    Hot,
    /// The region does not have exactly its configured replicas, has an unhealthy one, or is not
    /// currently under the rules' control.
    NotSettled,
    /// One of the stores has reached its limit of concurrent merges.
    MergeLimit,
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Rejection::Score(score) => write!(f, "score {score}"),
            Rejection::HasPeer => f.write_str("has a peer already"),
            Rejection::NoPeer => f.write_str("has no peer of the region"),
            Rejection::NotUp => f.write_str("not up"),
            Rejection::Draining => f.write_str("being drained"),
            Rejection::Unreachable => f.write_str("other stores cannot reach it"),
            Rejection::Busy => f.write_str("busy"),
            Rejection::Stopping => f.write_str("shutting down"),
            Rejection::Avoided => f.write_str("an operator recently got stuck on it"),
            Rejection::NoSpace => f.write_str("no space on its disk"),
            Rejection::NoRoom => f.write_str("too little room on its disk"),
            Rejection::LessRoom => f.write_str("less room than the chosen store"),
            Rejection::UnevenBytes => f.write_str("the bytes would be uneven"),
            Rejection::NoMemory => f.write_str("too little memory for another region"),
            Rejection::AdditionLimit => f.write_str("enough peers are being added to it"),
            Rejection::Slow(score) => {
                write!(
                    f,
                    "enough peers are being added to it while it is slow: {score} of 100"
                )
            }
            Rejection::NotSteady => f.write_str("not up for long enough"),
            Rejection::NotCaughtUp => f.write_str("its peer is not a caught-up voter"),
            Rejection::Stalled => f.write_str("its disk is stalled"),
            Rejection::Starved => f.write_str("short of processor time"),
            Rejection::Evicted => f.write_str("its leaders are evicted"),
            Rejection::Isolation => f.write_str("too close to other replicas"),
            Rejection::PlacementRule => f.write_str("against the placement rule"),
            Rejection::Pinned => f.write_str("against a pin"),
            Rejection::Needed => f.write_str("its peer is needed"),
            Rejection::MoreUseful => f.write_str("its peer is more useful"),
            Rejection::Border => f.write_str("the border stays"),
            Rejection::NotSmall => f.write_str("not small"),
            Rejection::TooLarge => f.write_str("too large together"),
            Rejection::WouldBeSplit => f.write_str("would be split again"),
            Rejection::RecentlySplit => f.write_str("split recently"),
            Rejection::Hot => f.write_str("hot"),
            Rejection::NotSettled => f.write_str("not settled"),
            Rejection::MergeLimit => f.write_str("enough merges on its stores"),
        }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.rule)?;
        for (position, fact) in self.facts.iter().enumerate() {
            let separator = if position == 0 { ": " } else { ", " };
            write!(f, "{separator}{} {}", fact.name, fact.value)?;
        }
        if let Some((store, score)) = self.chosen {
            write!(f, "; store {store} chosen (score {score})")?;
        }
        for (position, loser) in self.rejected.iter().take(LISTED_STORES_MAX).enumerate() {
            let separator = if position == 0 { "; not " } else { ", not " };
            write!(f, "{separator}store {} ({})", loser.store, loser.why)?;
        }
        if self.rejected.len() > LISTED_STORES_MAX {
            f.write_str(", and others")?;
        }
        for Neighbour {
            region,
            is_chosen,
            why,
        } in &self.neighbours
        {
            let verdict = if *is_chosen { "into" } else { "not" };
            write!(f, "; {verdict} region {region} ({why})")?;
        }
        Ok(())
    }
}
