//! Carries IPv4 packets between the hosts' tun devices.
//!
//! The kernel's netem would do much of this, but the kernels of many virtual machines lack it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{Read, Write};
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, ppoll};
use tokio::time::Instant;

use super::Host;

/// A limited link drops the packets that would wait for longer than this.
const QUEUE_MAX: Duration = Duration::from_millis(50);

/// The longest wait of the router, after which it notices new hosts and its own end.
const IDLE_INTERVAL: Duration = Duration::from_millis(20);

/// The most packets that are read from one device before the next has its turn.
const BURST: usize = 64;

/// A running router. Its thread ends after this value is dropped.
#[derive(Debug)]
pub(super) struct Router(Arc<Mutex<State>>);

/// The properties of the links.
#[derive(Debug, Default)]
pub(super) struct Links {
    /// The round-trip time between zones.
    pub(super) round_trip: Duration,
    /// The delay of the name server's responses.
    pub(super) look_up: Duration,
    /// The rate of each limited link.
    pub(super) mbit_per_s: BTreeMap<Link, u64>,
    /// The directed links that drop everything.
    pub(super) cuts: BTreeSet<(Host, Host)>,
    /// Number of packets that the cuts dropped.
    pub(super) dropped: u64,
    /// The time at which each limited link will have carried its queue.
    busy_until: BTreeMap<Link, Instant>,
}

/// One direction of a host's connection to the router.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Link {
    From(Host),
    To(Host),
}

/// The far end of a host's link.
#[derive(Clone, Debug)]
struct Device {
    host: Host,
    /// Shared, so that the router can wait for it without holding the lock.
    file: Arc<File>,
}

#[derive(Debug, Default)]
struct State {
    devices: Vec<Device>,
    owners: BTreeMap<Ipv4Addr, Host>,
    links: Links,
    /// The packets in flight, by their time of arrival.
    in_flight: BTreeMap<Instant, Vec<Vec<u8>>>,
}

impl Router {
    pub(super) fn start() -> Router {
        let state = Arc::default();
        let weak = Arc::downgrade(&state);
        #[expect(clippy::disallowed_methods, reason = "it serves callers that block")]
        std::thread::spawn(move || {
            let mut ready = Vec::new();
            while let Some(router) = weak.upgrade().map(Router) {
                let wait = router.state().forward(&ready);
                let devices = router.state().devices.clone();
                ready = wait_for_packets(&devices, wait);
            }
        });
        Router(state)
    }

    pub(super) fn attach(&self, host: Host, device: File) {
        self.state().devices.push(Device {
            host,
            file: Arc::new(device),
        });
    }

    /// Makes `ip` the only address of a host.
    pub(super) fn assign(&self, host: Host, ip: Ipv4Addr) {
        self.unassign(host);
        self.state().owners.insert(ip, host);
    }

    pub(super) fn unassign(&self, host: Host) {
        self.state().owners.retain(|_, owner| *owner != host);
    }

    pub(super) fn change<T>(&self, change: impl FnOnce(&mut Links) -> T) -> T {
        change(&mut self.state().links)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("the router does not panic")
    }
}

impl State {
    /// Reads the devices that are ready and delivers the packets that are due. Returns the time to wait.
    /// No call blocks, so the lock is held throughout.
    fn forward(&mut self, ready: &[Device]) -> Duration {
        let (now, mut packet) = (Instant::now(), [0; 2048]);
        for device in ready {
            for _ in 0..BURST {
                let Ok(length) = device.file.as_ref().read(&mut packet) else {
                    break;
                };
                self.send(device.host, &packet[..length], now);
            }
        }
        while let Some(due) = self.in_flight.first_entry().filter(|it| *it.key() <= now) {
            for packet in due.remove() {
                let (_, to) = self.endpoints(&packet);
                if let Some(device) = self.devices.iter().find(|it| Some(it.host) == to) {
                    // A failed write is a lost packet.
                    let _ = device.file.as_ref().write(&packet);
                }
            }
        }
        let next = self.in_flight.keys().next();
        next.map_or(IDLE_INTERVAL, |at| IDLE_INTERVAL.min(*at - Instant::now()))
    }

    fn send(&mut self, sender: Host, packet: &[u8], now: Instant) {
        if let (Some(from), Some(to)) = self.endpoints(packet)
            && from == sender
            && let Some(at) = self.links.arrival(from, to, packet.len() as u64, now)
        {
            self.in_flight.entry(at).or_default().push(packet.to_vec());
        }
    }

    /// Returns the hosts that own a packet's source and destination.
    fn endpoints(&self, packet: &[u8]) -> (Option<Host>, Option<Host>) {
        let owner = |offset: usize| {
            let octets: [u8; 4] = *packet.get(offset..)?.first_chunk()?;
            let is_ipv4 = packet[0] >> 4 == 4;
            self.owners.get(&octets.into()).copied().filter(|_| is_ipv4)
        };
        (owner(12), owner(16))
    }
}

impl Links {
    /// Returns the time at which a packet arrives, or `None` if it is dropped.
    fn arrival(&mut self, from: Host, to: Host, bytes: u64, now: Instant) -> Option<Instant> {
        if self.cuts.contains(&(from, to)) {
            self.dropped += 1;
            return None;
        }
        let delay = match (from, to) {
            (_, Host::NameServer) => return Some(now),
            (Host::NameServer, _) => return Some(now + self.look_up),
            _ if from.zone() == to.zone() => Duration::ZERO,
            _ => self.round_trip / 2,
        };
        let sent = self.cross(Link::From(from), bytes, now)?;
        Some(self.cross(Link::To(to), bytes, sent)? + delay)
    }

    /// Returns the time at which a packet has crossed a link, or `None` if the link's queue is full.
    fn cross(&mut self, link: Link, bytes: u64, now: Instant) -> Option<Instant> {
        let Some(rate) = self.mbit_per_s.get(&link) else {
            return Some(now);
        };
        let busy_until = self.busy_until.entry(link).or_insert(now);
        let crossed = now.max(*busy_until) + Duration::from_nanos(bytes * 8_000 / rate);
        (crossed <= now + QUEUE_MAX).then(|| {
            *busy_until = crossed;
            crossed
        })
    }
}

/// Waits until a device has a packet or `wait` has passed, and returns the devices that have one.
fn wait_for_packets(devices: &[Device], wait: Duration) -> Vec<Device> {
    let mut polled: Vec<_> = devices
        .iter()
        .map(|device| PollFd::new(device.file.as_fd(), PollFlags::POLLIN))
        .collect();
    // After a failure no device is ready, and the router polls again.
    let _ = ppoll(&mut polled, Some(wait.into()), None);
    let ready = devices
        .iter()
        .zip(&polled)
        .filter(|(_, polled)| polled.any() != Some(false));
    ready.map(|(device, _)| device.clone()).collect()
}
