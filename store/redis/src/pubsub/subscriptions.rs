//! The subscribers of this store, and the delivery of messages to them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Bytes, BytesMut};
use tinykv_types::glob;
use tinykv_types::reply::{Protocol, Reply};
use tinykv_types::unit::{Channel, Message};

use super::frame::{Answer, Kind, listed_bytes};
use super::limits::{
    LISTING_BYTES_MAX, MAILBOX_BYTES_MAX, MATCH_STEPS_MAX, NAME_BYTES_MAX, PATTERNS_MAX, Refusal,
    SUBSCRIPTIONS_MAX, UNREAD_BYTES_MIN,
};
use super::listeners::{Listeners, Reload, matches_notifications};
use super::mailbox::{CloseReason, Mailbox, Push};

/// The memory of a subscription apart from its name.
const SUBSCRIPTION_COST_BYTES: usize = 256;

/// The memory of an unread confirmation apart from its name, at most.
const CONFIRMATION_COST_BYTES: usize = 160;

/// Identifies a connection that has used a subscription command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SubscriberId(u64);

/// The subscriptions and unread pushes of all connections.
#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    subscribers: BTreeMap<SubscriberId, Entry>,
    last_id: SubscriberId,
    pub(super) listeners: Listeners,
    /// The subscribers of each name, by [`Kind`]. No set is empty.
    names: [BTreeMap<Bytes, BTreeSet<SubscriberId>>; 3],
    /// The memory of all subscriptions.
    name_bytes: usize,
    /// The memory of all mailboxes.
    unread_bytes: usize,
    /// The limit for each of the two.
    bytes_max: usize,
    /// The subscribers that were closed or admitted, or whose mailbox is no longer empty.
    woken: Vec<SubscriberId>,
    /// The number of subscribers closed so far, by [`CloseReason`].
    closed: [u64; 3],
}

/// The state of one subscriber.
#[derive(Debug, Default)]
pub(super) struct Entry {
    /// Its subscriptions, by [`Kind`].
    pub(super) names: [BTreeSet<Bytes>; 3],
    /// The number of them that could receive a keyspace notification.
    pub(super) notified: usize,
    pub(super) mailbox: Mailbox,
    /// Once this is set, the subscriber has no subscriptions and gets no pushes.
    pub(super) closed: Option<CloseReason>,
}

impl Entry {
    fn count(&self) -> usize {
        self.names.iter().map(BTreeSet::len).sum()
    }
}

impl Subscriptions {
    pub(super) fn new(bytes_max: usize) -> Subscriptions {
        Subscriptions {
            bytes_max: bytes_max.max(UNREAD_BYTES_MIN),
            ..Subscriptions::default()
        }
    }

    pub(super) fn add(&mut self) -> SubscriberId {
        self.last_id.0 += 1;
        self.subscribers.insert(self.last_id, Entry::default());
        self.last_id
    }

    pub(super) fn remove(&mut self, id: SubscriberId) {
        self.clear(id);
        self.subscribers.remove(&id);
    }

    pub(super) fn get(&self, id: SubscriberId) -> &Entry {
        &self.subscribers[&id]
    }

    /// Subscribes to all of the names or to none, and queues a confirmation for each.
    pub(super) fn subscribe(
        &mut self,
        id: SubscriberId,
        kind: Kind,
        names: &[Bytes],
    ) -> Result<(), Refusal> {
        self.check_limits(id, kind, names)?;
        let command = ["subscribe", "psubscribe", "ssubscribe"][kind as usize];
        for name in names {
            let entry = entry(&mut self.subscribers, id);
            // A copy does not keep the command's buffer alive.
            let copy = Bytes::copy_from_slice(name);
            if entry.closed.is_none() && entry.names[kind as usize].insert(copy.clone()) {
                entry.notified += usize::from(matches_notifications(kind, name));
                self.name_bytes += subscription_bytes(name);
                self.names[kind as usize]
                    .entry(copy)
                    .or_default()
                    .insert(id);
            }
            self.confirm(id, kind, command, Some(name));
        }
        Ok(())
    }

    /// Ends the subscriptions to the names, or all of this kind if there are none, and queues the
    /// confirmations.
    pub(super) fn unsubscribe(&mut self, id: SubscriberId, kind: Kind, names: &[Bytes]) {
        let command = ["unsubscribe", "punsubscribe", "sunsubscribe"][kind as usize];
        let names: Vec<Bytes> = match names {
            [] => self.get(id).names[kind as usize].iter().cloned().collect(),
            _ => names.to_vec(),
        };
        if names.is_empty() {
            self.confirm(id, kind, command, None);
        }
        for name in &names {
            if entry(&mut self.subscribers, id).names[kind as usize].remove(name) {
                self.unlist(id, kind, name);
            }
            self.confirm(id, kind, command, Some(name));
        }
    }

    /// Ends all subscriptions without confirmations, and drops the unread messages.
    pub(super) fn reset(&mut self, id: SubscriberId) {
        let entry = entry(&mut self.subscribers, id);
        entry.mailbox.drop_messages(&mut self.unread_bytes);
        for (kind, names) in Kind::ALL.into_iter().zip(std::mem::take(&mut entry.names)) {
            names.iter().for_each(|name| self.unlist(id, kind, name));
        }
    }

    /// See [`Mailbox::drain`].
    pub(super) fn drain(&mut self, id: SubscriberId, protocol: Protocol, out: &mut BytesMut) {
        let mailbox = &mut entry(&mut self.subscribers, id).mailbox;
        mailbox.drain(protocol, out, &mut self.unread_bytes);
    }

    /// Queues a message for every matching subscription, and returns their number.
    pub(super) fn deliver(&mut self, message: &Message) -> u64 {
        let (channel, payload) = (&message.channel, &message.payload);
        if message.is_sharded {
            return self.push(Kind::Shard, channel, &[b"smessage", channel, payload], None);
        }
        self.deliver_unsharded(channel, payload, None)
    }

    /// Like [`Subscriptions::deliver`]. A message about a raw key reaches only the listeners that may read it.
    pub(super) fn deliver_unsharded(
        &mut self,
        channel: &[u8],
        payload: &[u8],
        about: Option<&[u8]>,
    ) -> u64 {
        let mut count = self.push(
            Kind::Channel,
            channel,
            &[b"message", channel, payload],
            about,
        );
        let (mut matching, mut slow, mut steps) = (Vec::new(), Vec::new(), MATCH_STEPS_MAX);
        for (pattern, subscribers) in &self.names[Kind::Pattern as usize] {
            match matches_within(pattern, channel, &mut steps) {
                Some(true) => matching.push(pattern.clone()),
                Some(false) => {}
                None => slow.extend(subscribers),
            }
        }
        slow.into_iter()
            .for_each(|id| self.close(id, CloseReason::SlowPattern));
        for pattern in &matching {
            count += self.push(
                Kind::Pattern,
                pattern,
                &[b"pmessage", pattern, channel, payload],
                about,
            );
        }
        count
    }

    /// Closes every connection that has a subscription.
    pub(super) fn on_gap(&mut self) {
        let subscribed = self.subscribers.iter().filter(|(_, it)| it.count() > 0);
        for id in subscribed.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.close(id, CloseReason::Gap);
        }
    }

    /// Closes every connection that expects keyspace notifications.
    pub(super) fn close_listeners(&mut self) {
        for id in self.listeners.admitted() {
            self.close(id, CloseReason::Gap);
        }
    }

    pub(super) fn finish_reload(&mut self, reload: Reload, result: &Result<(), Reply>) {
        self.woken
            .extend(self.listeners.finish_reload(reload, result));
    }

    /// Lists the names that have subscribers and match the pattern.
    pub(super) fn list(&self, kind: Kind, pattern: Option<&Bytes>) -> Answer {
        let (mut names, mut bytes, mut steps) = (Vec::new(), 0, MATCH_STEPS_MAX);
        for name in self.names[kind as usize].keys() {
            match pattern.map_or(Some(true), |it| matches_within(it, name, &mut steps)) {
                Some(false) => {}
                Some(true) if bytes + listed_bytes(name) <= LISTING_BYTES_MAX => {
                    bytes += listed_bytes(name);
                    names.push(name.clone());
                }
                _ => return Answer::TooLarge,
            }
        }
        Answer::Names(names)
    }

    pub(super) fn subscriber_count(&self, kind: Kind, name: &[u8]) -> u64 {
        self.names[kind as usize].get(name).map_or(0, BTreeSet::len) as u64
    }

    /// Returns the number of subscriptions that match each channel. A pattern that is too slow counts as a match.
    pub(super) fn recipient_counts(&self, channels: &[Channel]) -> Vec<u64> {
        let mut steps = MATCH_STEPS_MAX;
        let count = |Channel { name, is_sharded }: &Channel| {
            if *is_sharded {
                return self.subscriber_count(Kind::Shard, name);
            }
            let patterns = self.names[Kind::Pattern as usize].iter();
            let matching =
                patterns.filter(|(it, _)| matches_within(it, name, &mut steps) != Some(false));
            self.subscriber_count(Kind::Channel, name)
                + matching.map(|(_, ids)| ids.len() as u64).sum::<u64>()
        };
        channels.iter().map(count).collect()
    }

    pub(super) fn name_count(&self, kind: Kind) -> usize {
        self.names[kind as usize].len()
    }

    pub(super) fn unread_bytes(&self) -> usize {
        self.unread_bytes
    }

    pub(super) fn closed_count(&self, reason: CloseReason) -> u64 {
        self.closed[reason as usize]
    }

    /// Returns the subscribers whose connections have new work since the last call.
    pub(super) fn take_woken(&mut self) -> Vec<SubscriberId> {
        std::mem::take(&mut self.woken)
    }

    /// Refuses names whose confirmations exceed the limit for unread pushes by themselves.
    pub(super) fn check_confirmations(&self, names: &[Bytes]) -> Result<(), Refusal> {
        let bytes: usize = names
            .iter()
            .map(|it| CONFIRMATION_COST_BYTES + it.len())
            .sum();
        let bytes_max = self.bytes_max.min(MAILBOX_BYTES_MAX);
        if bytes > bytes_max {
            return Err(Refusal::Confirmations(bytes_max));
        }
        Ok(())
    }

    fn check_limits(&self, id: SubscriberId, kind: Kind, names: &[Bytes]) -> Result<(), Refusal> {
        let (entry, known) = (self.get(id), &self.names[kind as usize]);
        let (mut added, mut bytes, mut different) = (BTreeSet::new(), self.name_bytes, known.len());
        for name in names {
            if entry.names[kind as usize].contains(name) || !added.insert(&name[..]) {
                continue;
            }
            bytes += subscription_bytes(name);
            different += usize::from(!known.contains_key(name));
            if name.len() > NAME_BYTES_MAX {
                return Err(Refusal::NameLength);
            } else if entry.count() + added.len() > SUBSCRIPTIONS_MAX {
                return Err(Refusal::Subscriptions);
            } else if kind == Kind::Pattern && different > PATTERNS_MAX {
                return Err(Refusal::Patterns);
            } else if bytes > self.bytes_max {
                return Err(Refusal::Memory(self.bytes_max));
            }
        }
        self.check_confirmations(names)
    }

    fn confirm(&mut self, id: SubscriberId, kind: Kind, command: &str, name: Option<&[u8]>) {
        let entry = entry(&mut self.subscribers, id);
        if entry.closed.is_some() {
            return;
        }
        let shards = entry.names[Kind::Shard as usize].len();
        let count = match kind {
            Kind::Shard => shards,
            Kind::Channel | Kind::Pattern => entry.count() - shards,
        };
        let mailbox = &mut entry.mailbox;
        mailbox.push(
            &Push::confirmation(command, name, count),
            &mut self.unread_bytes,
        );
        if mailbox.bytes() > MAILBOX_BYTES_MAX || self.unread_bytes > self.bytes_max {
            self.close_slowest();
        }
    }

    /// Queues a push for the subscribers of a name, and returns their number.
    fn push(&mut self, kind: Kind, name: &[u8], strings: &[&[u8]], about: Option<&[u8]>) -> u64 {
        let Some(subscribers) = self.names[kind as usize].get(name) else {
            return 0;
        };
        let (push, count, mut is_full) = (Push::message(strings), subscribers.len(), false);
        for id in subscribers {
            if about.is_some_and(|raw_key| !self.listeners.may_read(*id, raw_key)) {
                continue;
            }
            let mailbox = &mut entry(&mut self.subscribers, *id).mailbox;
            self.woken.extend(mailbox.is_empty().then_some(*id));
            mailbox.push(&push, &mut self.unread_bytes);
            is_full |= mailbox.bytes() > MAILBOX_BYTES_MAX;
        }
        drop(push);
        if is_full || self.unread_bytes > self.bytes_max {
            self.close_slowest();
        }
        count as u64
    }

    /// Closes the subscribers with the most unread bytes until the limits hold.
    fn close_slowest(&mut self) {
        let sizes = self
            .subscribers
            .iter()
            .map(|(id, it)| (it.mailbox.bytes(), *id));
        let mut sizes: Vec<_> = sizes.collect();
        sizes.sort_unstable();
        while let Some((bytes, id)) = sizes.pop()
            && (bytes > MAILBOX_BYTES_MAX || self.unread_bytes > self.bytes_max)
        {
            self.close(id, CloseReason::Unread);
        }
    }

    fn close(&mut self, id: SubscriberId, reason: CloseReason) {
        let entry = entry(&mut self.subscribers, id);
        if entry.closed.is_none() {
            entry.closed = Some(reason);
            self.closed[reason as usize] += 1;
            self.woken.push(id);
            self.clear(id);
        }
    }

    fn clear(&mut self, id: SubscriberId) {
        self.reset(id);
        self.listeners.remove(id);
        let mailbox = &mut entry(&mut self.subscribers, id).mailbox;
        mailbox.clear(&mut self.unread_bytes);
    }

    fn unlist(&mut self, id: SubscriberId, kind: Kind, name: &[u8]) {
        let names = &mut self.names[kind as usize];
        let subscribers = names.get_mut(name).expect("every subscription is listed");
        subscribers.remove(&id);
        if subscribers.is_empty() {
            names.remove(name);
        }
        entry(&mut self.subscribers, id).notified -= usize::from(matches_notifications(kind, name));
        self.name_bytes -= subscription_bytes(name);
    }
}

fn entry(subscribers: &mut BTreeMap<SubscriberId, Entry>, id: SubscriberId) -> &mut Entry {
    subscribers
        .get_mut(&id)
        .expect("an id is not used after its removal")
}

fn subscription_bytes(name: &[u8]) -> usize {
    SUBSCRIPTION_COST_BYTES + name.len()
}

/// Matches a name and deducts the worst case from `steps`. Returns `None` if too few are left.
fn matches_within(pattern: &[u8], name: &[u8], steps: &mut usize) -> Option<bool> {
    let is_literal = |byte: &u8| !b"*?[\\".contains(byte);
    let pairs = pattern.iter().zip(name);
    let common = pairs.take_while(|(a, b)| a == b && is_literal(a)).count();
    match &pattern[common..] {
        [] => Some(common == name.len()),
        [b'*'] if !name.is_empty() => Some(true),
        [next, ..] if is_literal(next) => Some(false),
        rest => {
            *steps = steps.checked_sub(rest.len().saturating_mul(name.len() - common + 1))?;
            Some(glob::matches(pattern, name))
        }
    }
}

#[cfg(test)]
mod tests;
