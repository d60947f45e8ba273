//! The requests that another store has not answered yet, and the state of the link to it.
//!
//! One batch is in flight at a time, and the requests that arrive meanwhile form the next. A request
//! stays queued until it is answered, so a new link sends it again.

use std::collections::VecDeque;
use std::time::Duration;

use super::frame::Request;
use super::limits::{
    BACKLOG_AGE_MAX, BACKLOG_BYTES_MAX, BATCH_BYTES, LINK_TIMEOUT, QUEUE_BYTES_MAX,
    RESPONSE_TIMEOUT, RETRY_DELAY,
};

/// The reason a link ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkError {
    /// The store has no Redis port, so it has no subscribers.
    Unsupported,
    /// The store could not be reached, or the connection broke.
    Broken,
}

/// The position of a request among all requests of this process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket(pub(super) u64);

/// Distinguishes a link from all others that this process opens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LinkId(u64);

/// Another store, as the recipient of this store's requests.
#[derive(Clone, Debug, Default)]
pub(super) struct Peer {
    address: String,
    queue: VecDeque<(Ticket, Request)>,
    /// The total size of `queue`.
    bytes: usize,
    /// The number of the first message in `queue`, or of the next message if it has none.
    position: u64,
    /// Whether a batch is due even if the queue is empty.
    needs_probe: bool,
    health: Health,
    link: Option<Link>,
    /// The time before which no link is opened.
    retry_at: Duration,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Health {
    /// Requests wait for the store's answers.
    #[default]
    Responsive,
    /// The store is passed over, and its messages are kept until the given time.
    Silent { keep_until: Duration },
    /// The store is passed over, and its messages are dropped.
    Lost,
    /// See [`LinkError::Unsupported`]. The store is only tried again when it is probed.
    Unsupported,
}

#[derive(Clone, Debug)]
struct Link {
    id: LinkId,
    has_responded: bool,
    /// The time at which the unanswered batch was sent, and its requests.
    in_flight: Option<(Duration, Vec<Ticket>)>,
}

impl Peer {
    /// Creates a peer that gets the messages from `position` on.
    pub(super) fn new(position: u64) -> Peer {
        Peer {
            position,
            needs_probe: true,
            ..Peer::default()
        }
    }

    pub(super) fn address(&self) -> &str {
        &self.address
    }

    pub(super) fn position(&self) -> u64 {
        self.position
    }

    pub(super) fn link(&self) -> Option<LinkId> {
        self.link.as_ref().map(|link| link.id)
    }

    pub(super) fn is_responsive(&self) -> bool {
        self.health == Health::Responsive
    }

    pub(super) fn is_skipped(&self) -> bool {
        matches!(self.health, Health::Silent { .. } | Health::Lost)
    }

    /// Returns the first request that waits for this store.
    pub(super) fn first_pending(&self) -> Option<Ticket> {
        let (ticket, _) = self.queue.front()?;
        self.is_responsive().then_some(*ticket)
    }

    /// Sets the address for the next link.
    pub(super) fn set_address(&mut self, address: &str) {
        address.clone_into(&mut self.address);
    }

    /// Schedules a batch, even an empty one.
    pub(super) fn probe(&mut self) {
        self.needs_probe = true;
    }

    pub(super) fn push(&mut self, ticket: Ticket, request: &Request) {
        if self.is_responsive()
            || matches!(request, Request::Publish(_))
            || request.must_be_delivered()
        {
            self.bytes += request.bytes();
            self.queue.push_back((ticket, request.clone()));
            self.enforce_limit();
        }
    }

    /// Handles the first request from a process of the store, which has just started or come into
    /// use. Earlier failures say nothing about that process.
    pub(super) fn on_new_process(&mut self) {
        if !self.is_responsive() {
            self.drop_queue();
        }
        // The link may lead to the previous process.
        self.link
            .take_if(|link| link.has_responded || self.health != Health::Responsive);
        (self.health, self.retry_at) = (Health::Responsive, Duration::ZERO);
        self.needs_probe = true;
    }

    /// Returns the next batch and its link, if one is due. A new link's id follows `last_link`.
    pub(super) fn next_batch(
        &mut self,
        now: Duration,
        last_link: &mut LinkId,
    ) -> Option<(LinkId, Vec<Request>)> {
        if !self.has_batch() || self.sent_at().is_some() || now < self.retry_at {
            return None;
        }
        let (mut tickets, mut requests, mut bytes) = (Vec::new(), Vec::new(), 0);
        for (ticket, request) in &self.queue {
            tickets.push(*ticket);
            requests.push(request.clone());
            bytes += request.bytes();
            // A response has room for only one listing.
            if bytes >= BATCH_BYTES || matches!(request, Request::List(..) | Request::Clients(_)) {
                break;
            }
        }
        let link = self.link.get_or_insert_with(|| {
            last_link.0 += 1;
            Link {
                id: *last_link,
                has_responded: false,
                in_flight: None,
            }
        });
        link.in_flight = Some((now, tickets));
        self.needs_probe = false;
        Some((link.id, requests))
    }

    /// Handles the response to the batch in flight, and returns the requests that it answers.
    pub(super) fn on_response(&mut self) -> Option<Vec<Ticket>> {
        let link = self.link.as_mut()?;
        let (_, tickets) = link.in_flight.take()?;
        link.has_responded = true;
        self.health = Health::Responsive;
        while (self.queue.front()).is_some_and(|(ticket, _)| Some(ticket) <= tickets.last()) {
            self.pop();
        }
        Some(tickets)
    }

    /// Handles the end of the link. One that has worked is replaced at once.
    pub(super) fn on_link_error(&mut self, error: LinkError, now: Duration) {
        let has_worked = self.link.take().is_some_and(|link| link.has_responded);
        self.needs_probe = error == LinkError::Broken;
        if error == LinkError::Unsupported {
            self.health = Health::Unsupported;
            self.enforce_limit();
        } else if !has_worked {
            self.retry_at = now + RETRY_DELAY;
            self.mark_skipped(now);
        }
    }

    /// Handles the timeouts that have passed.
    pub(super) fn check_timeouts(&mut self, now: Duration) {
        let silence = now.saturating_sub(self.sent_at().unwrap_or(now));
        if silence >= RESPONSE_TIMEOUT {
            self.mark_skipped(now);
        }
        if silence >= LINK_TIMEOUT {
            self.on_link_error(LinkError::Broken, now);
        }
        if matches!(self.health, Health::Silent { keep_until } if keep_until <= now) {
            self.health = Health::Lost;
            self.enforce_limit();
        }
    }

    /// Returns the time of the next timeout or attempt.
    pub(super) fn deadline(&self) -> Option<Duration> {
        let link = match self.sent_at() {
            Some(sent_at) if self.is_responsive() => Some(sent_at + RESPONSE_TIMEOUT),
            Some(sent_at) => Some(sent_at + LINK_TIMEOUT),
            None => self.has_batch().then_some(self.retry_at),
        };
        match self.health {
            Health::Silent { keep_until } => link.into_iter().chain([keep_until]).min(),
            _ => link,
        }
    }

    fn has_batch(&self) -> bool {
        self.needs_probe || !self.queue.is_empty()
    }

    fn sent_at(&self) -> Option<Duration> {
        let (sent_at, _) = self.link.as_ref()?.in_flight.as_ref()?;
        Some(*sent_at)
    }

    fn mark_skipped(&mut self, now: Duration) {
        if self.is_responsive() {
            let keep_until = now + BACKLOG_AGE_MAX;
            self.health = Health::Silent { keep_until };
            self.enforce_limit();
        }
    }

    fn enforce_limit(&mut self) {
        let bytes_max = match self.health {
            Health::Responsive => QUEUE_BYTES_MAX,
            Health::Silent { .. } => BACKLOG_BYTES_MAX,
            Health::Lost | Health::Unsupported => 0,
        };
        if self.bytes > bytes_max {
            self.drop_queue();
        }
    }

    /// Empties the queue, apart from the lasting requests, and schedules the report of the gap.
    fn drop_queue(&mut self) {
        let mut kept = VecDeque::new();
        while let Some((ticket, request)) = self.pop() {
            if request.must_be_delivered() {
                kept.retain(|(_, earlier)| *earlier != request);
                kept.push_back((ticket, request));
            }
        }
        self.queue = VecDeque::new();
        if self.health != Health::Unsupported {
            self.bytes = kept.iter().map(|(_, request)| request.bytes()).sum();
            self.queue = kept;
            self.needs_probe = true;
        }
    }

    fn pop(&mut self) -> Option<(Ticket, Request)> {
        let (ticket, request) = self.queue.pop_front()?;
        self.bytes -= request.bytes();
        self.position += u64::from(matches!(request, Request::Publish(_)));
        Some((ticket, request))
    }
}
