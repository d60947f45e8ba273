//! Waits until a replica may be read. Stores and placement share this, in processes and in the simulator.

use std::time::Duration;

use futures::future::BoxFuture;
use tinykv_raft::LogIndex;
use tinykv_replica::{Freshness, ReadState, ReadStep, StoreId, WaitingRead, WakeReason};

use super::{Directory, RegionEntry};

/// Maximum wait for a confirmation. It is below the timeout of a client's first attempt.
pub const ANSWER_TIME_MAX: Duration = Duration::from_millis(500);

/// Maximum wait for a leader to apply its own commit index.
const APPLY_TIME_MAX: Duration = Duration::from_millis(30);

/// The clock and the transport of a waiting read.
pub trait ReadShell: Sync {
    /// Returns the monotonic time.
    fn now(&self) -> Duration;
    /// Sleeps for `time`.
    fn sleep(&self, time: Duration) -> BoxFuture<'_, ()>;
    /// Sends the result of [`Directory::take_questions`].
    fn send_questions(&self);
    /// Returns whether the store of a follower's leader is known to be out of reach.
    fn is_unreachable(&self, _store: StoreId) -> bool {
        false
    }
}

impl Directory {
    /// Asks other stores until a replica is fresh enough for a read, and returns whether it is. Calls that
    /// wait together share their questions. Gives up at `deadline`, or after [`ANSWER_TIME_MAX`].
    pub async fn confirm(
        &self,
        entry: &RegionEntry,
        freshness: Freshness,
        deadline: Duration,
        shell: &dyn ReadShell,
    ) -> bool {
        let (mut read, mut now) = (WaitingRead::new(freshness), shell.now());
        let deadline = deadline.min(now + ANSWER_TIME_MAX);
        loop {
            let core = &self.questions.core;
            let step = entry.reads.with(|it| read.poll(it, &mut core.lock(), now));
            let (must_send, time) = match step {
                ReadStep::Ready => return true,
                ReadStep::Unavailable => return false,
                ReadStep::Wait { must_send, time } => (must_send, time),
            };
            if must_send {
                // Other tasks that are ready add their reads to the same question.
                tokio::task::yield_now().await;
                shell.send_questions();
            }
            let followed = entry.view.load().followed_store();
            if now >= deadline || followed.is_some_and(|it| shell.is_unreachable(it)) {
                return false;
            }
            let woken = entry.reads.wait_for(|it| read.wake_reason(it, now));
            let reason = within(time.min(deadline - now), woken, shell).await;
            if reason == Some(WakeReason::Ready) {
                return true;
            }
            now = shell.now();
        }
    }
}

impl RegionEntry {
    /// Waits briefly until a leader has applied `index`, and returns whether it has.
    pub async fn await_applied(
        &self,
        index: LogIndex,
        deadline: Duration,
        shell: &dyn ReadShell,
    ) -> bool {
        let time = APPLY_TIME_MAX.min(deadline.saturating_sub(shell.now()));
        let poll = |it: &mut ReadState| it.poll_applied(index).then_some(());
        within(time, self.reads.wait_for(poll), shell)
            .await
            .is_some()
    }
}

/// Returns the output of `work`, or `None` after `time`. Work that is done at once needs no timer.
async fn within<T>(
    time: Duration,
    work: impl Future<Output = T>,
    shell: &dyn ReadShell,
) -> Option<T> {
    let timer = async { shell.sleep(time).await };
    tokio::select! {
        biased;
        done = work => Some(done),
        () = timer => None,
    }
}
