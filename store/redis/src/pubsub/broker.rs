//! One store's side of the protocol. It takes requests, frames and the time, and returns frames and
//! answers.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::frame::{Answer, BadFrame, Frame, Origin, Request, StoreId};
use super::peer::{LinkError, LinkId, Peer, Ticket};
use super::subscriptions::Subscriptions;

/// Number of processes of one store whose positions are kept. A frame of an earlier process can
/// arrive after those of its successor.
const PROCESSES_MAX: usize = 8;

/// The state of publish and subscribe in one store.
#[derive(Debug)]
pub(super) struct Broker {
    origin: Origin,
    pub(super) subscriptions: Subscriptions,
    peers: BTreeMap<StoreId, Peer>,
    /// Queues the requests until the stores are first listed. New peers start as its copies.
    unlisted: Option<Peer>,
    /// The latest processes of each store, each with the number of the next message expected from it.
    expected: BTreeMap<StoreId, VecDeque<(u64, u64)>>,
    /// The sums of the answers to unfinished requests.
    answers: BTreeMap<Ticket, Answer>,
    last_ticket: Ticket,
    last_link: LinkId,
    /// The number of messages that this process has published.
    published: u64,
    /// A planted bug that the model test must detect.
    #[cfg(test)]
    ignores_gaps: bool,
}

/// A batch to send. The first batch with a link's id opens that link.
#[derive(Debug)]
pub(super) struct Transmission {
    pub(super) link: LinkId,
    pub(super) address: String,
    pub(super) frame: Frame<Request>,
}

impl Broker {
    pub(super) fn new(origin: Origin, bytes_max: usize) -> Broker {
        Broker {
            origin,
            subscriptions: Subscriptions::new(bytes_max),
            peers: BTreeMap::new(),
            unlisted: Some(Peer::new(0)),
            expected: BTreeMap::new(),
            answers: BTreeMap::new(),
            last_ticket: Ticket::default(),
            last_link: LinkId::default(),
            published: 0,
            #[cfg(test)]
            ignores_gaps: false,
        }
    }

    /// Executes a request on this store, and queues it for all others.
    pub(super) fn submit(&mut self, request: &Request) -> Ticket {
        self.last_ticket.0 += 1;
        self.published += u64::from(matches!(request, Request::Publish(_)));
        let answer = self.execute(request);
        self.answers.insert(self.last_ticket, answer);
        for peer in self.peers.values_mut().chain(&mut self.unlisted) {
            peer.push(self.last_ticket, request);
        }
        self.last_ticket
    }

    /// Takes the answer to the oldest request if it waits for no store.
    pub(super) fn next_answer(&mut self) -> Option<(Ticket, Answer)> {
        let first = self.answers.first_entry()?;
        let peers = self.peers.values().chain(&self.unlisted);
        let is_finished = peers
            .filter_map(Peer::first_pending)
            .all(|it| it > *first.key());
        is_finished.then(|| first.remove_entry())
    }

    /// Handles a list of the cluster's stores, and probes them all. The list may be outdated, so a
    /// store that responds keeps its place and its address.
    pub(super) fn on_stores(&mut self, stores: &BTreeMap<StoreId, String>) {
        self.peers
            .retain(|store, peer| stores.contains_key(store) || peer.is_responsive());
        for (store, address) in stores {
            if *store != self.origin.store
                && !self.peers.get(store).is_some_and(Peer::is_responsive)
            {
                self.peer(*store).set_address(address);
            }
        }
        self.peers.values_mut().for_each(Peer::probe);
        self.unlisted = None;
    }

    /// Executes another store's batch, and returns the response.
    pub(super) fn on_batch(&mut self, batch: &Frame<Request>) -> Result<Frame<Answer>, BadFrame> {
        let from = &batch.from;
        let is_new = !self.knows(from);
        let expected = self.on_position(batch)?;
        let (mut number, mut items) = (batch.position, Vec::new());
        for request in &batch.items {
            let is_message = matches!(request, Request::Publish(_));
            items.push(if is_message && number < expected {
                Answer::Done
            } else {
                self.execute(request)
            });
            number = number.saturating_add(u64::from(is_message));
        }
        *self.expected_position(from) = expected.max(number);
        let peer = self.peer(from.store);
        peer.set_address(&from.address);
        if is_new {
            peer.on_new_process();
        }
        Ok(Frame {
            position: peer.position(),
            from: self.origin.clone(),
            to: from.store,
            items,
        })
    }

    /// Handles a response on a link, or the link's end.
    pub(super) fn on_link(
        &mut self,
        link: LinkId,
        response: Result<Frame<Answer>, LinkError>,
        now: Duration,
    ) {
        let Some(store) = self.store_of(link) else {
            return;
        };
        if let Err(error) = response.and_then(|frame| self.on_response(store, frame)) {
            self.peer(store).on_link_error(error, now);
        }
    }

    /// Handles timeouts, and returns the batches that are due.
    pub(super) fn take_due_batches(&mut self, now: Duration) -> Vec<Transmission> {
        let due = self.peers.iter_mut().filter_map(|(store, peer)| {
            peer.check_timeouts(now);
            let (link, items) = peer.next_batch(now, &mut self.last_link)?;
            Some(Transmission {
                link,
                address: peer.address().to_owned(),
                frame: Frame {
                    from: self.origin.clone(),
                    to: *store,
                    position: peer.position(),
                    items,
                },
            })
        });
        due.collect()
    }

    /// Returns the time at which [`Broker::take_due_batches`] is due if nothing else happens.
    pub(super) fn deadline(&self) -> Option<Duration> {
        self.peers.values().filter_map(Peer::deadline).min()
    }

    /// Returns the store at the other end of a link, or `None` if the link should be closed.
    pub(super) fn store_of(&self, link: LinkId) -> Option<StoreId> {
        let mut peers = self.peers.iter();
        peers.find_map(|(store, peer)| (peer.link() == Some(link)).then_some(*store))
    }

    pub(super) fn published(&self) -> u64 {
        self.published
    }

    pub(super) fn skipped_store_count(&self) -> usize {
        self.peers.values().filter(|it| it.is_skipped()).count()
    }

    fn on_response(&mut self, store: StoreId, frame: Frame<Answer>) -> Result<(), LinkError> {
        self.on_position(&frame).map_err(|_| LinkError::Broken)?;
        let tickets = self.peer(store).on_response().ok_or(LinkError::Broken)?;
        for (ticket, answer) in tickets.iter().zip(frame.items) {
            if let Some(sum) = self.answers.get_mut(ticket) {
                sum.add(answer);
            }
        }
        Ok(())
    }

    /// Checks a frame for a gap. Returns the number of the next message expected from its sender.
    fn on_position<T>(&mut self, frame: &Frame<T>) -> Result<u64, BadFrame> {
        let (from, here) = (&frame.from, &self.origin);
        if from.cluster != here.cluster || frame.to != here.store || from.store == here.store {
            return Err(BadFrame::Misdirected);
        }
        let expected = self.expected_position(from);
        if frame.position <= *expected {
            return Ok(*expected);
        }
        *expected = frame.position;
        #[cfg(test)]
        if self.ignores_gaps {
            return Ok(frame.position);
        }
        self.subscriptions.on_gap();
        Ok(frame.position)
    }

    fn execute(&mut self, request: &Request) -> Answer {
        let subscriptions = &mut self.subscriptions;
        match request {
            Request::Greet | Request::FlushScripts => Answer::Done,
            Request::Publish(message) => Answer::Recipients(subscriptions.deliver(message)),
            Request::Reload => {
                subscriptions.listeners.on_change();
                self.execute(&Request::CountOutdated)
            }
            Request::CountOutdated => {
                Answer::Recipients(subscriptions.listeners.is_outdated().into())
            }
            Request::List(kind, pattern) => subscriptions.list(*kind, pattern.as_ref()),
            Request::CountRecipients(channels) => {
                Answer::Counts(subscriptions.recipient_counts(channels))
            }
            Request::Clients(_) => Answer::Names(Vec::new()),
            Request::Count(kind, names) => {
                let count = |name: &bytes::Bytes| subscriptions.subscriber_count(*kind, name);
                Answer::Counts(names.iter().map(count).collect())
            }
        }
    }

    fn peer(&mut self, store: StoreId) -> &mut Peer {
        let new = || self.unlisted.clone().unwrap_or(Peer::new(self.published));
        self.peers.entry(store).or_insert_with(new)
    }

    fn knows(&self, from: &Origin) -> bool {
        let mut processes = self.expected.get(&from.store).into_iter().flatten();
        processes.any(|(process, _)| *process == from.process)
    }

    fn expected_position(&mut self, from: &Origin) -> &mut u64 {
        let processes = self.expected.entry(from.store).or_default();
        let found = processes.iter().position(|(it, _)| *it == from.process);
        if found.is_none() {
            processes.push_front((from.process, 0));
            processes.truncate(PROCESSES_MAX);
        }
        &mut processes[found.unwrap_or(0)].1
    }
}

#[cfg(test)]
mod model;
#[cfg(test)]
mod tests;
