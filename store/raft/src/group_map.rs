//! A map for the lookups by group that every message and log record needs.
//!
//! The standard hash map is seeded at random, and a B-tree of a thousand groups takes five times the
//! instructions. A fixed hash is safe here, because placement allocates the ids and no client chooses one.

use std::hash::Hasher;

use crate::types::GroupId;

/// A fast hasher with fixed keys, for maps whose key is a [`GroupId`].
#[derive(Clone, Copy, Debug, Default)]
pub struct GroupHasher(u64);

impl Hasher for GroupHasher {
    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|it| self.write_u64(u64::from(*it)));
    }

    #[inline]
    fn write_u64(&mut self, number: u64) {
        // Folding the product makes all bits of the hash depend on all bits of the id.
        let product = u128::from(self.0 ^ number) * 0x9e37_79b9_7f4a_7c15;
        self.0 = (product >> 64) as u64 ^ product as u64;
    }

    #[inline]
    fn finish(&self) -> u64 {
        self.0
    }
}

/// The number of slots of a new map.
const SLOTS_MIN: usize = 8;

/// A hash table with linear probing. Its behaviour depends only on the calls that were made.
#[derive(Debug)]
pub struct GroupMap<V> {
    /// A power of two of slots, of which at most half are used.
    slots: Vec<Option<(GroupId, V)>>,
    len: usize,
}

impl<V> Default for GroupMap<V> {
    fn default() -> GroupMap<V> {
        GroupMap {
            slots: empty_slots(SLOTS_MIN),
            len: 0,
        }
    }
}

impl<V> GroupMap<V> {
    /// Returns the value of a group.
    #[inline]
    pub fn get(&self, group: GroupId) -> Option<&V> {
        self.slots[self.position(group)].as_ref().map(|it| &it.1)
    }

    /// Returns the value of a group.
    #[inline]
    pub fn get_mut(&mut self, group: GroupId) -> Option<&mut V> {
        let position = self.position(group);
        self.slots[position].as_mut().map(|it| &mut it.1)
    }

    /// Returns the value of a group, after inserting the default if it has none.
    #[inline]
    pub fn get_or_default(&mut self, group: GroupId) -> &mut V
    where
        V: Default,
    {
        let mut position = self.position(group);
        if self.slots[position].is_none() {
            self.insert(group, V::default());
            position = self.position(group);
        }
        &mut self.slots[position].as_mut().expect("it was inserted").1
    }

    /// Sets the value of a group, and returns the previous one.
    pub fn insert(&mut self, group: GroupId, value: V) -> Option<V> {
        if 2 * self.len >= self.slots.len() {
            let larger = empty_slots(2 * self.slots.len());
            for (group, value) in std::mem::replace(&mut self.slots, larger)
                .into_iter()
                .flatten()
            {
                self.place(group, value);
            }
        }
        let previous = self.place(group, value);
        self.len += usize::from(previous.is_none());
        previous
    }

    /// Removes a group, and returns its value.
    pub fn remove(&mut self, group: GroupId) -> Option<V> {
        let mut position = self.position(group);
        let (_, value) = self.slots[position].take()?;
        self.len -= 1;
        // A search stops at an empty slot, so the entries behind the new gap must be placed again.
        loop {
            position = (position + 1) % self.slots.len();
            let Some((next, next_value)) = self.slots[position].take() else {
                return Some(value);
            };
            self.place(next, next_value);
        }
    }

    /// Returns all entries, ascending by group. It sorts them, so it is not for hot paths.
    pub fn iter(&self) -> impl Iterator<Item = (GroupId, &V)> {
        let mut entries = Vec::from_iter(self.slots.iter().flatten().map(|it| (it.0, &it.1)));
        entries.sort_unstable_by_key(|it| it.0);
        entries.into_iter()
    }

    /// Like [`GroupMap::iter`], with mutable values.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (GroupId, &mut V)> {
        let entries = self.slots.iter_mut().flatten();
        let mut entries = Vec::from_iter(entries.map(|it| (it.0, &mut it.1)));
        entries.sort_unstable_by_key(|it| it.0);
        entries.into_iter()
    }

    fn place(&mut self, group: GroupId, value: V) -> Option<V> {
        let position = self.position(group);
        self.slots[position].replace((group, value)).map(|it| it.1)
    }

    /// Returns the slot of a group, or the empty one in which it belongs.
    #[inline]
    fn position(&self, group: GroupId) -> usize {
        let (mut hasher, mask) = (GroupHasher::default(), self.slots.len() - 1);
        hasher.write_u64(group.0);
        let mut position = hasher.finish() as usize & mask;
        while self.slots[position]
            .as_ref()
            .is_some_and(|it| it.0 != group)
        {
            position = (position + 1) & mask;
        }
        position
    }
}

fn empty_slots<T>(count: usize) -> Vec<Option<T>> {
    std::iter::repeat_with(|| None).take(count).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::prng::Prng;

    #[test]
    fn the_map_matches_a_b_tree() {
        for seed in 1..200 {
            let (mut map, mut model) = (GroupMap::default(), BTreeMap::new());
            let mut random = Prng::new(u64::from(seed));
            for step in 0..500 {
                let group = GroupId(u64::from(random.between(1, seed + 1)) * 4);
                match random.between(0, 3) {
                    0 => assert_eq!(map.insert(group, step), model.insert(group, step)),
                    1 => assert_eq!(map.get_or_default(group), model.entry(group).or_default()),
                    _ => assert_eq!(map.remove(group), model.remove(&group)),
                }
                assert!(model.iter().all(|(id, value)| map.get(*id) == Some(value)));
            }
            assert!(map.iter().eq(model.iter().map(|(id, value)| (*id, value))));
        }
    }
}
