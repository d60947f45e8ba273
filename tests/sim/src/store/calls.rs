//! Serves client requests with the production store code.

use bytes::Bytes;
use tinykv_client::retry::{Access, Failure, Misrouted};
use tinykv_command::Reply;
use tinykv_command::locking::{self, Status};
use tinykv_replica::{Answer, Outcome, Refusal, StoreId, WaiterId};

use super::super::client::{Method, Packet};
use super::super::event::Context;
use super::super::host::HostError;
use super::super::runtime::Syscall;
use super::Store;
use crate::addresses::Listener;
use crate::envelope::FOREIGN_CLUSTER;

impl Store {
    /// Handles a client's request for the store `to`. Any other listener must refuse it (M12).
    pub(crate) fn on_call(
        &mut self,
        context: &mut Context,
        to: StoreId,
        listener: Listener,
        packet: Packet,
    ) -> Result<(), HostError> {
        if let Some(life) = &mut self.life {
            let Packet {
                mark,
                method,
                bytes,
            } = packet;
            let is_misdirected = listener != Listener::Own(to);
            // A real store refuses the connection of a request that does not name it.
            if is_misdirected && method == Method::Moment {
                return Ok(());
            }
            let bytes = match listener {
                Listener::Foreign(_) => {
                    context.report.probe("call_reached_another_cluster");
                    method.for_cluster(FOREIGN_CLUSTER, bytes)
                }
                Listener::Own(_) => bytes,
            };
            let (services, platform) = (life.services.clone(), life.platform.clone());
            let writes = platform.writes.clone();
            let may_rot = self.host.computer.may_rot;
            let serve = Box::pin(async move {
                let syscall = match method.serve(&services, bytes).await {
                    Ok(bytes) if is_misdirected && !is_refused(method, &bytes) => Syscall::Fail(
                        format!("M12: {listener:?} served {method:?} for store {to}"),
                    ),
                    Ok(bytes) => Syscall::Answer(Packet {
                        mark,
                        method,
                        bytes,
                    }),
                    // The client learns nothing from the error, as from a lost response.
                    Err(status) if may_rot && status.code() == tonic::Code::DataLoss => {
                        Syscall::Probe("call_met_rot")
                    }
                    Err(status) => Syscall::Fail(status.message().to_owned()),
                };
                platform.syscalls.push(syscall);
            });
            life.runtime.spawn(match method.access() {
                // Transactions are not tracked, because a coordinator proposes many commands for
                // one call.
                Access::Write
                    if !matches!(method, Method::Together | Method::Transact | Method::Units) =>
                {
                    writes.execute(mark, serve)
                }
                _ => serve,
            });
        }
        self.run_until_blocked(context)
    }

    /// Handles the shard's response to a request.
    pub(super) fn on_outcome(
        &mut self,
        context: &mut Context,
        waiter: WaiterId,
        outcome: &Outcome<Reply>,
    ) {
        let write = self.writes.remove(&waiter);
        match outcome {
            Outcome::Ok(Answer::Split(_)) => context.report.probe("split_answered"),
            Outcome::Ok(Answer::Applied { reply, .. }) => match (reply, write) {
                (Reply::Blocked(_), Some(mark)) => {
                    context.report.probe("write_met_raw_lock");
                    context.proposed_writes.on_refused(mark);
                }
                (Reply::Locking(locking::Answer::LockLost), _) => {
                    context.report.probe("raw_lock_lost")
                }
                (Reply::Locking(locking::Answer::Status(Status::Committed)), _) => {
                    context.report.probe("raw_transaction_committed")
                }
                _ => {}
            },
            Outcome::DefinitelyNot(refusal) => {
                if let Some(mark) = write {
                    context.proposed_writes.on_refused(mark);
                } else if let Refusal::EpochNotMatch { .. } = refusal {
                    context.report.probe("outdated_order_ignored");
                }
            }
            _ => {}
        }
        if let Some(life) = &mut self.life {
            life.runtime.on_outcome(waiter, outcome);
        }
    }
}

fn is_refused(method: Method, response: &Bytes) -> bool {
    matches!(
        method.verdict(response),
        Err(Failure::Misrouted {
            how: Misrouted::StoreMismatch,
            ..
        })
    )
}
