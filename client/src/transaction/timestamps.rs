//! Draws timestamps for all tasks of a client.
//!
//! One request is under way at a time. It serves the callers that came before it was sent, and no later
//! ones: what one of those has seen may be newer than the timestamps that it brings.

use std::time::Duration;

use parking_lot::Mutex;
use tinykv_proto::pdpb;
use tokio::sync::Mutex as Turn;
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::time::timeout_at;

use super::Timestamp;
use super::timestamp_stream::TimestampStream;
use crate::error::{Error, Reason};
use crate::shell::Driver;

/// Callers that one request serves, at most.
const TOGETHER_MAX: usize = 4_096;

/// How often a request waits for more callers, while they keep coming.
const YIELDS_MAX: usize = 4;
/// How long the open stream may be silent before the leader is searched for.
const SILENCE: Duration = Duration::from_millis(200);

/// The timestamps that the tasks of a client wait for.
#[derive(Debug, Default)]
pub(crate) struct Timestamps {
    waiting: Mutex<Vec<oneshot::Sender<Result<Timestamp, Error>>>>,
    /// Held while a request is under way.
    turn: Turn<Option<TimestampStream>>,
    /// The latest one that was drawn here.
    latest: Mutex<Timestamp>,
}

impl Timestamps {
    /// A timestamp later than every one that was given out before this call.
    pub(crate) async fn draw(
        &self,
        driver: &Driver,
        deadline: Duration,
    ) -> Result<Timestamp, Error> {
        loop {
            let (tell, mut told) = oneshot::channel();
            self.waiting.lock().push(tell);
            tokio::select! {
                biased;
                // Without one, the request of another caller has failed, or that caller has given up.
                answer = &mut told => if let Ok(Ok(timestamp)) = answer {
                    return Ok(timestamp);
                },
                mut stream = self.turn.lock() => {
                    match told.try_recv() {
                        Ok(Ok(timestamp)) => return Ok(timestamp),
                        Ok(Err(_)) | Err(TryRecvError::Closed) => continue,
                        Err(TryRecvError::Empty) => Box::pin(self.serve(driver, &mut stream, deadline)).await,
                    }
                    if let Ok(answer) = told.try_recv() {
                        return answer;
                    }
                }
            }
        }
    }

    /// The latest timestamp that this client has drawn.
    pub(crate) fn latest(&self) -> Timestamp {
        *self.latest.lock()
    }

    /// Makes one request for the callers that wait now.
    async fn serve(&self, driver: &Driver, kept: &mut Option<TimestampStream>, deadline: Duration) {
        // Callers come in bunches, woken by one answer of a store. Without this the first would ask alone.
        for _ in 0..YIELDS_MAX {
            let before = self.waiting.lock().len();
            tokio::task::yield_now().await;
            if self.waiting.lock().len() == before {
                break;
            }
        }
        let served: Vec<_> = {
            let mut waiting = self.waiting.lock();
            let count = waiting.len().min(TOGETHER_MAX);
            waiting.drain(..count).collect()
        };
        let request = pdpb::TsoRequest {
            count: u32::try_from(served.len()).expect("it is bounded"),
            ..pdpb::TsoRequest::default()
        };
        let patience = driver
            .clock
            .instant(deadline.min(driver.clock.now() + SILENCE));
        let streamed = TimestampStream::ask(kept.take(), &driver.placement, request.clone());
        let drawn = match timeout_at(patience, streamed).await {
            Ok(Some((stream, answer))) => {
                *kept = Some(stream);
                Ok(answer)
            }
            _ => Box::pin(driver.ask_placement(request, deadline)).await,
        };
        let last = drawn.and_then(|answer| last(answer.timestamp));
        if let Ok(last) = last {
            let mut latest = self.latest.lock();
            *latest = last.max(*latest);
        }
        for (before_last, caller) in served.into_iter().rev().enumerate() {
            let timestamp = last
                .clone()
                .map(|last| Timestamp(last.0 - before_last as u64));
            // A caller that has given up needs none.
            let _ = caller.send(timestamp);
        }
    }
}

/// The last timestamp of an answer.
fn last(timestamp: Option<pdpb::Timestamp>) -> Result<Timestamp, Error> {
    let parts = timestamp.and_then(|drawn| {
        let unix_ms = u64::try_from(drawn.physical).ok()?;
        Some((unix_ms, u64::try_from(drawn.logical).ok()?))
    });
    let (unix_ms, counter) = parts.ok_or_else(|| {
        let message = "its answer has no timestamp".to_owned();
        Error::before(Reason::Unknown { message })
    })?;
    Ok(Timestamp::from_parts(unix_ms, counter))
}
