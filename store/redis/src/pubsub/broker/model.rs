//! Runs brokers on links that break, stall and deliver late, with stores that restart and list each
//! other incompletely. `TINYKV_SEEDS` sets the number of runs.

use std::collections::BTreeSet;

use bytes::{Bytes, BytesMut};
use tinykv_env::Prng;
use tinykv_types::reply::Protocol;

use super::tests::{CHANNEL, broker, list, publish};
use super::*;
use crate::pubsub::frame::Kind;
use crate::pubsub::subscriptions::SubscriberId;

const STORES: usize = 3;

struct World {
    random: Prng,
    now: Duration,
    stores: Vec<Store>,
    packets: Vec<Packet>,
    /// The process that published each message. A message's payload is its index.
    messages: Vec<u64>,
    has_faults: bool,
}

struct Store {
    broker: Broker,
    paused_until: Duration,
    greeting: Option<Ticket>,
    unanswered: BTreeSet<Ticket>,
    /// Each subscriber, with the number of messages that preceded its subscription.
    subscribers: Vec<(SubscriberId, usize)>,
}

/// A batch or its response, on a link that a process of `source` has opened.
struct Packet {
    source: usize,
    process: u64,
    link: LinkId,
    /// The store at which the packet arrives.
    destination: usize,
    arrives_at: Duration,
    contents: Result<Bytes, LinkError>,
}

impl Store {
    fn new(index: usize, process: u64, ignores_gaps: bool) -> Store {
        Store {
            broker: Broker {
                ignores_gaps,
                ..broker(index as u64, process)
            },
            paused_until: Duration::ZERO,
            greeting: None,
            unanswered: BTreeSet::new(),
            subscribers: Vec::new(),
        }
    }

    fn submit(&mut self, request: &Request) -> Ticket {
        let ticket = self.broker.submit(request);
        self.unanswered.insert(ticket);
        ticket
    }

    /// Takes the next step towards a subscription, which has to wait for the greeting.
    fn subscribe(&mut self, since: usize) {
        match self.greeting {
            None => self.greeting = Some(self.submit(&Request::Greet)),
            Some(ticket) if self.unanswered.contains(&ticket) => {}
            Some(_) => {
                let all = &mut self.broker.subscriptions;
                let id = all.add();
                assert_eq!(all.subscribe(id, Kind::Channel, &[CHANNEL]), Ok(()));
                self.subscribers.push((id, since));
            }
        }
    }
}

impl World {
    fn random_action(&mut self) {
        let index = self.random.below(STORES as u64) as usize;
        let (store, random) = (&mut self.stores[index], &mut self.random);
        match random.below(200) {
            _ if store.paused_until > self.now => {}
            0..80 => {
                store.submit(&publish(format!("#{}", self.messages.len())));
                self.messages.push(store.broker.origin.process);
            }
            80..95 => store.subscribe(self.messages.len()),
            95..115 => {
                let listed = (0..STORES as u64).filter(|_| !(self.has_faults && random.chance(5)));
                store.broker.on_stores(&list(listed));
            }
            _ if !self.has_faults => {}
            115 => *store = Store::new(index, random.next_u64(), store.broker.ignores_gaps),
            116 => store.paused_until = self.now + Duration::from_millis(random.below(12_000)),
            _ => {}
        }
    }

    fn advance(&mut self) {
        self.now += Duration::from_millis(100);
        for packet in std::mem::take(&mut self.packets) {
            if packet
                .arrives_at
                .max(self.stores[packet.destination].paused_until)
                <= self.now
            {
                self.receive(packet)
            } else {
                self.packets.push(packet)
            }
        }
        for source in 0..STORES {
            let store = &mut self.stores[source];
            if store.paused_until > self.now {
                continue;
            }
            let is_due = store.broker.deadline().is_some_and(|it| it <= self.now);
            let transmissions = store.broker.take_due_batches(self.now);
            assert!(is_due || transmissions.is_empty(), "a timer is missing");
            assert!(
                store.broker.deadline().is_none_or(|it| it > self.now),
                "the task would spin"
            );
            while let Some((ticket, _)) = store.broker.next_answer() {
                assert_eq!(store.unanswered.pop_first(), Some(ticket));
            }
            for Transmission {
                link,
                address,
                frame,
            } in transmissions
            {
                self.send(Packet {
                    source,
                    process: frame.from.process,
                    link,
                    destination: address.parse().expect("an index"),
                    arrives_at: self.now,
                    contents: Ok(frame.encode()),
                });
            }
        }
    }

    fn send(&mut self, mut packet: Packet) {
        let is_broken = self.has_faults && self.random.chance(15);
        if is_broken {
            let (destination, contents) = (packet.source, Err(LinkError::Broken));
            self.packets.push(Packet {
                destination,
                contents,
                ..packet
            });
        }
        let stalls = self.has_faults && self.random.chance(if is_broken { 2 } else { 60 });
        let delay_ms = self.random.below(if stalls { 15_000 } else { 200 });
        packet.arrives_at = self.now + Duration::from_millis(delay_ms);
        if !is_broken || self.random.chance(2) {
            self.packets.push(packet);
        }
    }

    fn receive(&mut self, packet: Packet) {
        let broker = &mut self.stores[packet.destination].broker;
        if packet.destination != packet.source {
            let batch = Frame::decode(packet.contents.expect("a batch")).expect("intact");
            let contents = Ok(broker.on_batch(&batch).expect("for this store").encode());
            self.send(Packet {
                destination: packet.source,
                contents,
                ..packet
            });
        } else if packet.process == broker.origin.process {
            let response = packet.contents.map(|it| Frame::decode(it).expect("intact"));
            broker.on_link(packet.link, response, self.now);
        }
    }

    /// Checks the subscribers that are still connected, and returns their number and that of all.
    fn check(mut self) -> Result<(usize, usize), String> {
        let running: Vec<u64> = self
            .stores
            .iter()
            .map(|it| it.broker.origin.process)
            .collect();
        let (mut connected, mut total) = (0, 0);
        for store in &mut self.stores {
            assert_eq!((store.unanswered.len(), store.broker.deadline()), (0, None));
            total += store.subscribers.len();
            for &(id, since) in &store.subscribers {
                if store.broker.subscriptions.get(id).closed.is_none() {
                    let mut out = BytesMut::new();
                    store
                        .broker
                        .subscriptions
                        .drain(id, Protocol::Resp2, &mut out);
                    check_output(&out, since, &self.messages, &running)?;
                    connected += 1;
                }
            }
        }
        Ok((connected, total))
    }
}

/// Checks that each process's messages arrived once and in order. Of those from `since` on, only the
/// last ones of a dead process may be missing.
fn check_output(out: &[u8], since: usize, messages: &[u64], running: &[u64]) -> Result<(), String> {
    let lines = str::from_utf8(out).expect("ASCII").lines();
    let all: Vec<usize> = lines
        .filter_map(|it| it.strip_prefix('#')?.parse().ok())
        .collect();
    for process in BTreeSet::from_iter(messages) {
        let is_own = |index: &usize| messages[*index] == *process;
        let mut received: Vec<usize> = all.iter().copied().filter(is_own).collect();
        assert!(received.is_sorted_by(|a, b| a < b), "{received:?}");
        received.retain(|index| *index >= since);
        let due: Vec<usize> = (since..messages.len()).filter(is_own).collect();
        if !due.starts_with(&received) || (running.contains(process) && received != due) {
            return Err(format!(
                "a connected subscriber got {received:?} of {due:?}"
            ));
        }
    }
    Ok(())
}

fn run(seed: u64, configure: impl Fn(&mut World)) -> Result<(usize, usize), String> {
    println!("seed {seed}");
    let mut world = World {
        random: Prng::new(seed),
        now: Duration::ZERO,
        stores: (0..STORES)
            .map(|it| Store::new(it, it as u64, false))
            .collect(),
        packets: Vec::new(),
        messages: Vec::new(),
        has_faults: true,
    };
    configure(&mut world);
    for _ in 0..400 {
        world.random_action();
        world.advance();
    }
    world.has_faults = false;
    // It is enough that one store of each pair lists the other.
    for (first, store) in (0..).zip(&mut world.stores) {
        let has_listed = store.broker.unlisted.is_none();
        store
            .broker
            .on_stores(&list(if has_listed { first } else { 0 }..STORES as u64));
    }
    (0..250).for_each(|_| world.advance());
    world.check()
}

#[test]
fn a_connected_subscriber_misses_no_message_of_a_running_store() {
    let seeds = std::env::var("TINYKV_SEEDS").map_or(100, |it| it.parse().expect("a number"));
    let counts = (0..seeds).map(|seed| run(seed, |_| ()).expect("U5"));
    let (connected, total) = counts.fold((0, 0), |sum, it| (sum.0 + it.0, sum.1 + it.1));
    assert!(
        total / 10 < connected && connected < total,
        "{connected} of {total}"
    );
}

#[test]
fn no_subscriber_is_closed_without_a_fault() {
    for seed in 0..20 {
        let (connected, total) = run(seed, |world| world.has_faults = false).expect("U5");
        assert!(connected == total && total > 0, "{connected} of {total}");
    }
}

#[test]
fn a_gap_that_closes_no_subscriber_is_detected() {
    let plant = |world: &mut World| {
        world
            .stores
            .iter_mut()
            .for_each(|it| it.broker.ignores_gaps = true);
    };
    assert!((0..10).any(|seed| run(seed, plant).is_err()));
}
