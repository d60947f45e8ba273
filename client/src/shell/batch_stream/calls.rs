//! The calls on one batch stream, from their encoding to their responses.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Poll, Waker};

use bytes::Bytes;

use super::StreamError;

/// The size of the queued requests from which further ones are refused.
const QUEUE_BYTES_MAX: usize = 32 << 20;
/// Maximum number of requests in one message.
const BATCH_REQUESTS_MAX: usize = 128;
/// The first capacity of a message, in bytes.
const BATCH_BYTES_MIN: usize = 4 << 10;
/// The low bits of a request's id are its slot. The others count the slot's uses.
const SLOT_BITS: u32 = 24;

/// The state that a stream's callers, its writer and its reader share.
#[derive(Debug, Default)]
pub(super) struct Calls {
    slots: Vec<Slot>,
    free_slots: Vec<usize>,
    /// The messages that were not taken yet.
    queue: VecDeque<Batch>,
    queued_bytes: usize,
    /// The writer, while it waits for a request.
    writer: Option<Waker>,
    /// The reason why the stream has ended.
    end: Option<Arc<str>>,
}

#[derive(Debug, Default)]
struct Slot {
    /// The id of the current or next call. It changes when a call ends, so a late response finds no slot.
    id: u64,
    is_taken: bool,
    response: Option<Bytes>,
    caller: Option<Waker>,
}

#[derive(Debug)]
struct Batch {
    encoded: Vec<u8>,
    /// The id and the encoded length of each request.
    requests: Vec<(u64, usize)>,
}

impl Calls {
    pub(super) fn is_open(&self) -> bool {
        self.end.is_none()
    }

    /// Queues the request that `encode` appends, given its id. Returns that id and a writer to wake, or
    /// `None` if the stream is full or has ended.
    pub(super) fn push(
        &mut self,
        caller: Waker,
        encode: impl FnOnce(u64, &mut Vec<u8>),
    ) -> Option<(u64, Option<Waker>)> {
        if !self.is_open() || self.queued_bytes >= QUEUE_BYTES_MAX {
            return None;
        }
        let index = self.free_slots.pop().or_else(|| self.add_slot())?;
        let slot = &mut self.slots[index];
        slot.caller = Some(caller);
        if self
            .queue
            .back()
            .is_none_or(|it| it.requests.len() == BATCH_REQUESTS_MAX)
        {
            self.queue.push_back(Batch {
                encoded: Vec::with_capacity(BATCH_BYTES_MIN),
                requests: Vec::with_capacity(BATCH_REQUESTS_MAX / 2),
            });
        }
        let batch = self.queue.back_mut().expect("it has room");
        let start = batch.encoded.len();
        encode(slot.id, &mut batch.encoded);
        batch.requests.push((slot.id, batch.encoded.len() - start));
        self.queued_bytes += batch.encoded.len() - start;
        Some((slot.id, self.writer.take()))
    }

    /// Takes the next message, without the requests that were cancelled.
    pub(super) fn poll_take(&mut self, writer: &Waker) -> Poll<Option<Vec<u8>>> {
        while let Some(Batch {
            mut encoded,
            requests,
        }) = self.queue.pop_front()
        {
            self.queued_bytes -= encoded.len();
            let (mut start, mut kept) = (0, 0);
            for (id, len) in requests {
                if let Some(slot) = self.slot(id) {
                    slot.is_taken = true;
                    if kept < start {
                        encoded.copy_within(start..start + len, kept);
                    }
                    kept += len;
                }
                start += len;
            }
            if kept > 0 {
                encoded.truncate(kept);
                return Poll::Ready(Some(encoded));
            }
        }
        if !self.is_open() {
            return Poll::Ready(None);
        }
        self.writer = Some(writer.clone());
        Poll::Pending
    }

    /// Keeps a response, and returns its caller if that still waits.
    pub(super) fn on_response(&mut self, id: u64, response: Bytes) -> Option<Waker> {
        let slot = self.slot(id).filter(|it| it.is_taken)?;
        slot.response = Some(response);
        slot.caller.take()
    }

    /// Ends a call once its result is known.
    pub(super) fn poll_result(
        &mut self,
        id: u64,
        caller: &Waker,
    ) -> Poll<Result<Bytes, StreamError>> {
        let slot = &mut self.slots[slot_index(id)];
        let result = match (slot.response.take(), &self.end) {
            (Some(response), _) => Ok(response),
            (None, Some(cause)) if slot.is_taken => Err(StreamError::Lost(Arc::clone(cause))),
            (None, Some(_)) => Err(StreamError::NotTaken),
            (None, None) => {
                slot.caller = Some(caller.clone());
                return Poll::Pending;
            }
        };
        self.remove(id);
        Poll::Ready(result)
    }

    /// Ends a call, and returns whether its request was taken. If not, it never will be.
    pub(super) fn remove(&mut self, id: u64) -> bool {
        let next = Slot {
            id: id.wrapping_add(1 << SLOT_BITS),
            ..Slot::default()
        };
        let slot = std::mem::replace(&mut self.slots[slot_index(id)], next);
        assert_eq!(slot.id, id, "a call ends once");
        self.free_slots.push(slot_index(id));
        slot.is_taken
    }

    /// Ends the stream, and returns all tasks that wait for it.
    pub(super) fn end(&mut self, cause: &str) -> Vec<Waker> {
        self.end.get_or_insert_with(|| cause.into());
        self.queue.clear();
        self.slots
            .iter_mut()
            .filter_map(|it| it.caller.take())
            .chain(self.writer.take())
            .collect()
    }

    fn add_slot(&mut self) -> Option<usize> {
        let index = Some(self.slots.len()).filter(|it| it >> SLOT_BITS == 0)?;
        self.slots.push(Slot {
            id: index as u64,
            ..Slot::default()
        });
        Some(index)
    }

    fn slot(&mut self, id: u64) -> Option<&mut Slot> {
        self.slots.get_mut(slot_index(id)).filter(|it| it.id == id)
    }
}

fn slot_index(id: u64) -> usize {
    (id % (1 << SLOT_BITS)) as usize
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::retry::Random;

    /// Each request is its own id, and so is its response.
    #[test]
    fn a_call_gets_its_own_response_and_knows_whether_it_was_sent() {
        for seed in 0..50 {
            let (mut calls, mut random, waker) =
                (Calls::default(), Random::new(seed), Waker::noop());
            let (mut open, mut sent, mut in_flight) = (Vec::new(), BTreeSet::new(), Vec::new());
            for _ in 0..2_000 {
                let (action, pick) = (random.next_u64() % 10, random.next_u64() as usize);
                match action {
                    0..4 => open.push(
                        calls
                            .push(waker.clone(), |id, it| it.extend(id.to_le_bytes()))
                            .expect("room")
                            .0,
                    ),
                    4 if pick as u64 % 50 <= seed
                        && let Poll::Ready(Some(message)) = calls.poll_take(waker) =>
                    {
                        for id in message
                            .as_chunks()
                            .0
                            .iter()
                            .copied()
                            .map(u64::from_le_bytes)
                        {
                            assert!(open.contains(&id) && sent.insert(id), "seed {seed}");
                            in_flight.push(id);
                        }
                    }
                    5 | 6 if !open.is_empty() => {
                        let id = open.swap_remove(pick % open.len());
                        assert_eq!(calls.remove(id), sent.contains(&id), "seed {seed}");
                    }
                    7.. if !in_flight.is_empty() => {
                        let id = in_flight.swap_remove(pick % in_flight.len());
                        assert_eq!(
                            calls.on_response(id, id.to_string().into()).is_some(),
                            open.contains(&id)
                        );
                    }
                    _ => {}
                }
            }
            calls.end("closed");
            assert_eq!(calls.poll_take(waker), Poll::Ready(None));
            for id in open {
                match calls.poll_result(id, waker) {
                    Poll::Ready(Ok(response)) => assert_eq!(response, id.to_string()),
                    Poll::Ready(Err(StreamError::Lost(_))) => assert!(in_flight.contains(&id)),
                    Poll::Ready(Err(StreamError::NotTaken)) => assert!(!sent.contains(&id)),
                    other => panic!("seed {seed}: {other:?}"),
                }
            }
        }
    }

    #[test]
    fn a_full_queue_refuses_requests_until_it_is_taken() {
        let mut calls = Calls::default();
        let push = |calls: &mut Calls| {
            calls
                .push(Waker::noop().clone(), |_, it| {
                    *it = vec![0; QUEUE_BYTES_MAX]
                })
                .is_some()
        };
        assert!(push(&mut calls) && !push(&mut calls));
        assert!(calls.poll_take(Waker::noop()).is_ready() && push(&mut calls));
    }
}
