use super::*;

const ONE: StoreId = StoreId(1);
const TWO: StoreId = StoreId(2);

/// Two stores and a wire between them that can be cut.
struct Pair {
    stores: BTreeMap<StoreId, StoreLiveness>,
    now: Duration,
    is_cut: bool,
    sent: usize,
    said: Vec<(StoreId, &'static str, StoreId)>,
}

impl Pair {
    fn new() -> Pair {
        let store = || StoreLiveness::new(1, LivenessConfig::default());
        Pair {
            stores: BTreeMap::from([(ONE, store()), (TWO, store())]),
            now: Duration::from_secs(9),
            is_cut: false,
            sent: 0,
            said: Vec::new(),
        }
    }

    fn both_need_each_other() -> Pair {
        let mut pair = Pair::new();
        pair.need(ONE, &[TWO]);
        pair.need(TWO, &[ONE]);
        pair.run(100);
        pair
    }

    fn need(&mut self, who: StoreId, stores: &[StoreId]) {
        let now = self.now;
        let who = self.stores.get_mut(&who).expect("one of the pair");
        who.set_watched(0, stores.iter().copied(), now);
    }

    fn poll(&mut self, who: StoreId) {
        let now = self.now;
        let news = self
            .stores
            .get_mut(&who)
            .expect("one of the pair")
            .poll(now);
        self.said
            .extend(news.lost.iter().map(|store| (who, "lost", *store)));
        self.said
            .extend(news.fresh.iter().map(|store| (who, "fresh", *store)));
        self.sent += news.heartbeats.len();
        for (to, heartbeat) in news.heartbeats {
            if !self.is_cut {
                let to_store = self.stores.get_mut(&to).expect("one of the pair");
                to_store.on_heartbeat(who, heartbeat, now);
                self.poll(to);
            }
        }
    }

    fn run(&mut self, ms: u64) {
        for _ in 0..ms / 50 {
            self.now += Duration::from_millis(50);
            self.poll(ONE);
            self.poll(TWO);
        }
    }

    fn said(&mut self) -> Vec<(StoreId, &'static str, StoreId)> {
        std::mem::take(&mut self.said)
    }
}

#[test]
fn one_heartbeat_exchange_keeps_both_stores_fresh() {
    let mut pair = Pair::both_need_each_other();
    let mut said = pair.said();
    said.sort_unstable();
    assert_eq!(said, [(ONE, "fresh", TWO), (TWO, "fresh", ONE)]);
    pair.sent = 0;
    pair.run(40_000);
    assert!(pair.said().is_empty());
    assert!(
        (100..=202).contains(&pair.sent),
        "a call and an answer every 400 ms, not {} messages in 40 s",
        pair.sent
    );
}

#[test]
fn a_store_with_no_watches_only_answers_heartbeats() {
    let mut pair = Pair::new();
    pair.run(5_000);
    assert_eq!(pair.sent, 0);
    pair.need(ONE, &[TWO]);
    pair.run(5_000);
    assert_eq!(pair.said(), [(ONE, "fresh", TWO)]);
}

#[test]
fn a_silent_store_is_lost_until_its_next_heartbeat() {
    let mut pair = Pair::both_need_each_other();
    pair.said();
    pair.is_cut = true;
    pair.run(1_000);
    assert!(pair.said().is_empty(), "it may have been a hiccup");
    pair.run(700);
    assert_eq!(pair.said(), [(ONE, "lost", TWO), (TWO, "lost", ONE)]);
    pair.is_cut = false;
    pair.run(500);
    let mut said = pair.said();
    said.sort_unstable();
    assert_eq!(said, [(ONE, "fresh", TWO), (TWO, "fresh", ONE)]);
}

#[test]
fn a_broken_connection_shortens_the_timeout() {
    let mut pair = Pair::both_need_each_other();
    pair.said();
    let now = pair.now;
    pair.stores
        .get_mut(&ONE)
        .expect("there")
        .on_unreachable(TWO, now);
    // The store turns out to be alive.
    pair.run(1_000);
    assert!(pair.said().is_empty());
    pair.is_cut = true;
    let now = pair.now;
    pair.stores
        .get_mut(&ONE)
        .expect("there")
        .on_unreachable(TWO, now);
    pair.run(350);
    assert_eq!(pair.said(), [(ONE, "lost", TWO)]);
}

#[test]
fn a_restart_is_reported_as_lost_and_old_heartbeats_are_ignored() {
    let mut pair = Pair::both_need_each_other();
    pair.said();
    pair.stores
        .insert(TWO, StoreLiveness::new(2, LivenessConfig::default()));
    pair.run(500);
    assert_eq!(pair.said(), [(ONE, "lost", TWO), (ONE, "fresh", TWO)]);
    let old = Heartbeat {
        boot: 1,
        seq: 999,
        request: None,
        promise: None,
        commits: Vec::new(),
        is_call: false,
    };
    let now = pair.now;
    pair.stores
        .get_mut(&ONE)
        .expect("there")
        .on_heartbeat(TWO, old, now);
    pair.run(500);
    assert!(pair.said().is_empty());
}

#[test]
fn a_local_pause_marks_no_store_as_lost() {
    let mut pair = Pair::both_need_each_other();
    pair.said();
    pair.now += Duration::from_secs(10);
    pair.run(3_000);
    assert!(pair.said().is_empty());
}

#[test]
fn an_unwatched_store_is_not_fresh_when_watched_again() {
    let mut pair = Pair::both_need_each_other();
    pair.said();
    pair.need(ONE, &[]);
    pair.run(50);
    assert_eq!(pair.said(), [(ONE, "lost", TWO)]);
    pair.need(ONE, &[TWO]);
    pair.run(50);
    assert_eq!(pair.said(), [(ONE, "fresh", TWO)]);
}

/// Returns the time for which a store keeps its support after its last poll, if it only keeps alive.
fn support_without_polls(keeps_alive: bool) -> Duration {
    let mut pair = Pair::new();
    let leader = pair.stores.get_mut(&ONE).expect("one of the pair");
    leader.want_support(0, vec![TWO]);
    pair.run(1_000);
    let mut leader = pair.stores.remove(&ONE).expect("one of the pair");
    let mut follower = pair.stores.remove(&TWO).expect("one of the pair");
    let is_withdrawal = |(_, it): &(StoreId, _)| matches!(it, SupportChange::Withdrawn { .. });
    let mut silence = Duration::ZERO;
    loop {
        silence += KEEP_ALIVE_INTERVAL;
        let now = pair.now + silence;
        if keeps_alive {
            for (_, heartbeat) in leader.keep_alive(now) {
                follower.on_heartbeat(ONE, heartbeat, now);
            }
        }
        if follower.poll(now).support.iter().any(is_withdrawal) {
            return silence;
        }
        assert!(silence < 4 * STUCK_AFTER, "a stuck store keeps its support");
    }
}

#[test]
fn a_store_keeps_its_support_during_a_long_run_but_not_when_it_is_stuck() {
    assert!(support_without_polls(false) <= STUCK_AFTER);
    assert_eq!(support_without_polls(true), Duration::from_millis(900));
}
