//! Compares the timers with a model whose feed, pages and reads all arrive late.

use std::assert_matches;
use std::collections::VecDeque;

use super::*;

const KEYS: u8 = 40;
const PAGE_KEYS: u8 = 10;

/// A change in the feed.
enum Record {
    Write {
        key: u8,
        expires_at: Option<PlacementTime>,
        applied_at: PlacementTime,
    },
    RangeDelete(u8),
}

/// A page that was read and has yet to arrive.
struct Page {
    end: u8,
    expiries: Vec<(Bytes, PlacementTime)>,
}

#[derive(Default)]
struct World {
    random: u64,
    now: PlacementTime,
    timers: Timers,
    /// The live keys that expire.
    stored: BTreeMap<u8, PlacementTime>,
    feed: VecDeque<Record>,
    /// The number of records that have left the feed.
    delivered: usize,
    page: Option<Page>,
    listings: usize,
    /// The keys that a read found missing, each with the number of records before that read.
    missing: VecDeque<(DueTimer, usize)>,
    /// The number of each key's expiries that have not been reported.
    unreported: BTreeMap<u8, usize>,
    reported: usize,
}

impl World {
    /// Runs until all keys have expired. Returns `None` if the timers report a loss.
    fn run(seed: u64, timers_max: usize) -> Option<World> {
        println!("seed {seed}");
        let timers = Timers::new(timers_max * timer_bytes(b"k"));
        let mut world = World {
            random: seed,
            timers,
            ..World::default()
        };
        for key in 0..KEYS {
            let expires_at = PlacementTime(5_000 + world.below(20_000));
            world.stored.insert(key, expires_at);
        }
        while world.now.0 < 70_000 {
            match world.below(8) {
                0 if world.now.0 < 40_000 => world.write(),
                1 | 2 => world.deliver(),
                3 | 4 => world.list(),
                5 => world.check(),
                _ => world.pass_time(),
            }
            assert!(world.timers.len() <= timers_max);
            if world.timers.may_have_missed_expiry(world.now) {
                return None;
            }
        }
        assert_eq!(world.unreported.values().sum::<usize>(), 0);
        assert_eq!((world.timers.bytes, world.timers.next_due()), (0, None));
        Some(world)
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.random = self
            .random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (self.random >> 33) % limit
    }

    fn pass_time(&mut self) {
        self.now.0 += self.below(200);
        for (key, _) in self.stored.extract_if(.., |_, time| *time <= self.now) {
            *self.unreported.entry(key).or_default() += 1;
        }
    }

    fn write(&mut self) {
        let key = self.below(KEYS.into()) as u8;
        self.stored.remove(&key);
        let expires_at = match self.below(8) {
            // A range delete would hide an expiry that is not reported yet.
            0 if self.unreported.get(&key) <= Some(&0) => {
                return self.feed.push_back(Record::RangeDelete(key));
            }
            1 => None,
            2 => Some(self.now.plus_ms(1 + self.below(500))),
            _ => Some(self.now.plus_ms(1 + self.below(20_000))),
        };
        self.stored.extend(expires_at.map(|time| (key, time)));
        self.feed.push_back(Record::Write {
            key,
            expires_at,
            applied_at: self.now,
        });
    }

    fn deliver(&mut self) {
        match self.feed.pop_front() {
            None => return,
            Some(Record::RangeDelete(key)) => self.timers.on_range_delete(&[key], &[key + 1]),
            Some(Record::Write {
                key,
                expires_at,
                applied_at,
            }) => {
                if self.timers.on_change(&[key], expires_at, applied_at) {
                    self.report(key);
                }
            }
        }
        self.delivered += 1;
    }

    fn list(&mut self) {
        let start = match self.page.take() {
            Some(page) => {
                self.timers.on_page(page.expiries);
                page.end
            }
            None if self.timers.maybe_begin_listing(self.now) => 0,
            None => return,
        };
        if start == KEYS {
            self.listings += 1;
            return self.timers.end_listing(self.now);
        }
        self.timers.begin_page();
        let end = start + PAGE_KEYS;
        let expiries = self
            .stored
            .range(start..end)
            .map(|(key, time)| (vec![*key].into(), *time));
        self.page = Some(Page {
            end,
            expiries: expiries.collect(),
        });
    }

    fn check(&mut self) {
        while let Some((due, _)) = self
            .missing
            .pop_front_if(|(_, before)| *before <= self.delivered)
        {
            if self.timers.expire(&due) {
                self.report(due.key[0]);
            }
        }
        // This store's clock is ahead of the leader's.
        let now = self.now.plus_ms(200);
        while let Some(due) = self.timers.take_due(now) {
            if self.stored.contains_key(&due.key[0]) {
                self.timers.postpone(due, now.plus_ms(1))
            } else {
                self.missing
                    .push_back((due, self.delivered + self.feed.len()))
            }
        }
    }

    fn report(&mut self, key: u8) {
        let count = self.unreported.entry(key).or_default();
        *count = count.checked_sub(1).expect("the key has expired");
        self.reported += 1;
    }
}

#[test]
fn each_expiry_is_reported_once() {
    for seed in 0..100 {
        let world = World::run(seed, KEYS.into()).expect("all timers fit");
        assert!(world.reported > 10 && world.listings == 1);
    }
}

#[test]
fn dropped_timers_are_listed_again_or_reported_as_lost() {
    let complete = |timers_max| {
        let worlds = (0..100).filter_map(|seed| World::run(seed, timers_max));
        worlds.inspect(|world| assert!(world.listings > 1)).count()
    };
    let counts = [2, 10, 20].map(complete);
    assert_matches!(counts, [0, 1..100, 90..=100]);
}

#[test]
fn the_feed_waits_for_a_slow_page() {
    let mut timers = Timers::new(0);
    timers.begin_page();
    assert!(timers.can_accept_changes());
    timers.on_change(&vec![0; CHANGED_BYTES_MAX], None, PlacementTime(0));
    assert!(!timers.can_accept_changes());
    timers.on_page(Vec::new());
    assert!(timers.can_accept_changes());
}
