//! Lets the later copies of a long call wait for the first.
//!
//! A long transaction outlasts its request. The sender then repeats the call, and that copy takes over the
//! response instead of starting the work again.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;
use tinykv_command::effects::CallId;
use tinykv_machine::probe;
use tinykv_types::call::Call;
use tokio::sync::oneshot;

use crate::serve::blocked::RESPONSE_MARGIN;
use crate::serve::call::Destination;
use crate::serve::routing::RegionError;
use crate::units::UnitService;

/// The long calls that this store coordinates, each with its latest waiting copy.
#[derive(Default)]
pub(crate) struct LongCalls(Mutex<BTreeMap<CallId, Option<oneshot::Sender<Bytes>>>>);

/// Marks a call as running until it is dropped.
pub(super) struct LongCall<'a> {
    calls: &'a LongCalls,
    id: CallId,
}

impl LongCalls {
    pub(super) fn begin(&self, id: CallId) -> LongCall<'_> {
        self.0.lock().entry(id).or_default();
        LongCall { calls: self, id }
    }
}

impl LongCall<'_> {
    /// Passes the response to the waiting copy. The call must have left a receipt, or else a delayed copy
    /// could still write afterwards.
    pub(super) fn answer(self, response: Bytes) {
        let waiting = self.calls.0.lock().remove(&self.id).flatten();
        let _the_next_copy_finds_the_receipt = waiting.map(|copy| copy.send(response));
    }
}

impl Drop for LongCall<'_> {
    fn drop(&mut self) {
        self.calls.0.lock().remove(&self.id);
    }
}

impl UnitService {
    /// Waits for a running copy of a call. Returns `None` if there is none, or if it leaves no response.
    pub(in crate::units) async fn join_long_call(
        &self,
        to: &Destination,
        call: &Call,
    ) -> Result<Option<Bytes>, RegionError> {
        let (platform, (answer, response)) = (&self.shared.platform, oneshot::channel());
        match self.state.long_calls.0.lock().get_mut(&call.id) {
            Some(waiting) => *waiting = Some(answer),
            None => return Ok(None),
        }
        probe::hit("long_call_joined");
        tokio::select! {
            biased;
            response = response => Ok(response.ok()),
            () = platform.sleep(to.deadline.saturating_sub(platform.now() + RESPONSE_MARGIN)) => Err(RegionError::StillRunning),
        }
    }
}
