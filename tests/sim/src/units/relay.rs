//! Carries locking commands between stores, and delays them where that hurts most.

use std::time::Duration;

use bytes::Bytes;
use tinykv_client::retry::Access;
use tinykv_client::wire::Ask;
use tinykv_command::locking::{Decision, Locking, Owner};
use tinykv_command::{Command, Operation};
use tinykv_keys::KeyView;
use tinykv_machine::probe;
use tinykv_proto::store::{RawLockingRequest, RawLockingResponse};
use tokio::sync::oneshot;

use super::Application;
use crate::client::Asked;

/// One in this many connections between stores breaks. A late lock blocks its keys until it is swept.
pub(super) const BREAK_ONE_IN: u64 = 60;

/// Time by which a sweeper has found a transaction that makes no progress.
const SWEEP_TIME: Duration = Duration::from_millis(1_000);

impl Application {
    /// Sends a store's command, and returns the leader's response.
    pub(crate) async fn relay(
        &self,
        key: Bytes,
        request: RawLockingRequest,
        limit: Duration,
    ) -> Option<RawLockingResponse> {
        let command = Command::decode(&request.command).expect("what was encoded can be decoded");
        let mut is_answered_late = false;
        match command.operation {
            _ if self.net.is_closing() => {}
            // Connections need many transactions that meet, so none of theirs stalls for long.
            _ if self.has_connections() => self.net.maybe_delay().await,
            // A commit takes this way only if its coordinator has lost the record's region.
            Operation::Locking(Locking::Commit { owner, .. }) if self.net.chance(2) => {
                if self.net.chance(2) {
                    self.await_rollback(owner).await;
                }
                is_answered_late = true;
            }
            Operation::Locking(Locking::Decide(owner, Decision::RollBack)) => {
                let commit = self.state().held_commits.remove(&owner);
                if commit.is_some_and(|it| it.send(()).is_ok()) {
                    probe::hit("commit_raced_the_sweeper");
                    self.pause(30).await;
                }
            }
            Operation::Locking(Locking::Decide(_, Decision::Ask)) if self.net.chance(2) => {
                self.pause(800).await
            }
            Operation::Locking(Locking::TryLock { owner, .. }) if self.should_depose(&owner) => {
                self.depose(owner).await
            }
            _ if self.net.chance(40) => self.pause(300).await,
            _ => {}
        }
        let response = self.forward(key, request, limit).await;
        if is_answered_late {
            self.net.sleep(SWEEP_TIME).await;
        }
        response
    }

    /// Sends a store's request, which may be repeated freely.
    pub(crate) async fn forward<R>(
        &self,
        key: Bytes,
        request: R,
        limit: Duration,
    ) -> Option<R::Response>
    where
        R: Ask + Clone + Into<Asked> + Send + 'static,
    {
        let break_one_in = BREAK_ONE_IN * if self.has_connections() { 10 } else { 1 };
        let attempt = move |target| self.send_copy(target, request.clone(), break_one_in);
        self.net
            .retry(Access::Read, KeyView::Raw, key, limit, attempt)
            .await
            .ok()
    }

    /// Returns a key whose region should change its leader now.
    pub(crate) fn take_deposed(&self) -> Option<Bytes> {
        self.state().deposed.take()
    }

    /// Chooses the locks at which a coordinator loses its region. It prefers those of late keys.
    fn should_depose(&self, owner: &Owner) -> bool {
        let now = self.net.now();
        let first = *self.state().first_locks.entry(owner.clone()).or_insert(now);
        self.net.chance(if first < now { 2 } else { 20 })
    }

    async fn depose(&self, owner: Owner) {
        self.state().deposed = Some(owner.primary);
        self.pause(50).await;
    }

    async fn await_rollback(&self, owner: Owner) {
        let (release, released) = oneshot::channel();
        self.state().held_commits.insert(owner, release);
        tokio::select! {
            biased;
            _ = released => {}
            () = self.net.sleep(SWEEP_TIME) => {}
        }
    }
}
