//! The start of a shard with many groups.

use tinykv_raft::PeerId;

use super::*;
use crate::event::Event;
use crate::machine::{KeyRange, Lookup, ReadError};
use crate::region::{FIRST_ENTRY, Peer, RegionEpoch, RegionState, StoreId};
use crate::testing::MapMachine;

struct EmptyEngine;

impl Reader for EmptyEngine {
    fn get(&self, _: &[u8]) -> Lookup {
        Lookup::Missing
    }

    fn load(&self, _: &[u8]) -> Result<Option<Bytes>, ReadError> {
        Ok(None)
    }

    fn scan(&self, _: &KeyRange) -> Result<Vec<(Bytes, Bytes)>, ReadError> {
        Ok(Vec::new())
    }
}

/// Returns the peer on store 1 of a group with three voters and an empty log.
fn found(id: u64) -> RecoveredReplica {
    let peers = [1, 2, 3].map(|store| Peer::voter(PeerId(4 * id + store), StoreId(store)));
    let region = Region {
        id: GroupId(id),
        start: Bytes::copy_from_slice(&id.to_be_bytes()),
        end: Bytes::copy_from_slice(&(id + 1).to_be_bytes()),
        epoch: RegionEpoch::FIRST,
        peers: peers.to_vec(),
    };
    let birth = BirthRecord {
        peer: peers[0],
        epoch: region.epoch,
        start: region.start.clone(),
        state: Some(RegionState::new(region, true, Bytes::new())),
        parent: None,
        may_have_existed: false,
    };
    RecoveredReplica {
        group: GroupId(id),
        log: RecoveredGroup {
            birth: birth.encode(),
            truncated: FIRST_ENTRY,
            last: FIRST_ENTRY,
            ..RecoveredGroup::default()
        },
        tail: Vec::new(),
        applied: LogIndex(0),
    }
}

#[test]
fn the_first_campaigns_of_many_groups_are_spread() {
    const GROUPS: u64 = 8_000;
    let (config, mut now) = (ShardConfig::new(StoreId(1), 7), Duration::ZERO);
    let (tick, groups) = (config.tick, (1..=GROUPS).map(found).collect());
    let factory: Factory<MapMachine> = Box::new(|_| MapMachine);
    let recovered = Shard::recover(config, factory, groups, Vec::new(), &EmptyEngine, now);
    let (mut shard, _) = recovered.expect("the records are valid");

    let mut campaigned = BTreeSet::new();
    for _ in 0..70 {
        now += tick;
        let effects = shard.run_once(&mut vec![Event::Tick], now, &EmptyEngine);
        let before = campaigned.len();
        let messages = effects.messages.iter();
        let messages = messages.chain(&effects.messages_after_persist);
        campaigned.extend(messages.map(|it| it.group));
        let count = campaigned.len() - before;
        assert!(count <= ELECTIONS_PER_TICK * 3 / 2, "{count} at {now:?}");
    }
    assert_eq!(campaigned.len() as u64, GROUPS);
}
