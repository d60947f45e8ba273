//! Starts the clients' operations, and delivers their requests and responses.

use std::time::Duration;

use bytes::Bytes;
use tinykv_client::retry::Failure;
use tinykv_keys::KeyView;
use tinykv_replica::{Peer, Region, StoreId};

use tinykv_checker::Action;

use super::super::client::{AttemptId, Completion, NextAction, Packet, TaskResult};
use super::super::event::{DISCONNECT_DELAY, SimEvent, client_address};
use super::super::placement::lookup_response;
use super::super::workload::{self, ClientOperation};
use super::{World, drill};

impl World {
    pub(super) fn begin_task(&mut self, client: usize) {
        let now = self.context.now();
        if !self.clients[client].is_idle() {
            return;
        }
        let wanted = match &mut self.healed {
            None => match &mut self.drill {
                Some(drill) => drill.next_write(client, &self.keys, now),
                None => self.workload.next(client, now),
            },
            Some(healed) => match (healed.unwritten.pop(), healed.unread.pop()) {
                (Some(key), unread) => {
                    healed.unread.extend(unread);
                    self.last_writes += 1;
                    workload::write_to(&key, format!("last-{}", self.last_writes))
                }
                (None, Some(key)) => ClientOperation::get(&key),
                (None, None) if !healed.is_scanned => ClientOperation::scan_all(),
                (None, None) => return,
            },
        };
        for next in self.clients[client].begin(now, wanted) {
            self.perform_action(client, next)
        }
    }

    /// Ends an action of a client, and performs its next ones.
    pub(super) fn complete(&mut self, client: usize, attempt: u64, completion: Completion) {
        for next in self.clients[client].complete(self.context.now(), attempt, completion) {
            self.perform_action(client, next);
        }
    }

    fn perform_action(&mut self, client: usize, next: NextAction) {
        let context = &mut self.context;
        match next {
            NextAction::Send { to, packet, remind } => {
                let attempt = packet.mark.attempt;
                context.call(client, to, packet);
                let reminder = SimEvent::ClientTimer { client, attempt };
                context.schedule.after(remind, reminder);
            }
            NextAction::Locate { key, attempt } => {
                let locate = SimEvent::Locate {
                    client,
                    attempt,
                    key,
                };
                context.schedule.after(Duration::ZERO, locate);
            }
            NextAction::Wait { attempt, remind } => {
                let reminder = SimEvent::ClientTimer { client, attempt };
                context.schedule.after(remind, reminder);
            }
            NextAction::Finished(finished) => self.on_task_finished(client, finished),
        }
    }

    /// Delivers a store's response to its client.
    pub(super) fn on_answer(&mut self, packet: &Packet) {
        let AttemptId {
            client, attempt, ..
        } = packet.mark;
        if self.is_bank(client) {
            let bytes = packet.bytes.clone();
            return self.with_bank(|bank| bank.on_answer(attempt, Ok(bytes)));
        }
        self.complete(client, attempt, Completion::Answer(packet.bytes.clone()));
    }

    /// Notifies a client that its connection to a store broke.
    pub(super) fn on_broken(&mut self, client: usize, attempt: u64, sent: bool) {
        if self.is_bank(client) {
            let cause = "it broke".to_owned();
            return self.with_bank(|bank| bank.on_answer(attempt, Err(Failure::Lost { cause })));
        }
        self.complete(client, attempt, Completion::Broken { sent });
    }

    /// Fires a client's timer.
    pub(super) fn on_client_timer(&mut self, client: usize, attempt: u64) {
        if self.is_bank(client) {
            return self.with_bank(|bank| bank.on_time(attempt));
        }
        self.complete(client, attempt, Completion::Timer);
    }

    /// Refuses a connection to a stopped store. The client may get no response at all, as from a
    /// machine that is down.
    pub(super) fn refuse_connection(&mut self, at: StoreId, mark: AttemptId) {
        if self.vanished.contains(&at) {
            return;
        }
        let AttemptId {
            client, attempt, ..
        } = mark;
        let context = &mut self.context;
        let address = client_address(client);
        let delays = context.network.send(at.0, address, &mut context.random);
        if let Some(delay) = delays.first().filter(|_| !context.random.chance(4)) {
            let broken = SimEvent::Broken {
                client,
                attempt,
                sent: context.random.chance(2),
            };
            context.report.probe("connection_refused");
            context.schedule.after(*delay, broken);
        }
    }

    /// Breaks the connections of the clients that are waiting for a stopped process.
    pub(super) fn break_connections(&mut self, at: StoreId) {
        for client in 0..self.clients.len() {
            if self.context.network.is_cut(at.0, client_address(client)) {
                continue;
            }
            for attempt in self.clients[client].waits_for(at) {
                let broken = SimEvent::Broken {
                    client,
                    attempt,
                    sent: true,
                };
                self.context.report.probe("connection_broke");
                self.context.schedule.after(DISCONNECT_DELAY, broken);
            }
        }
    }

    /// Looks up a key's region for a client, through placement if there is one. Otherwise the
    /// simulator supplies the current route, which may be stale by the time it is used.
    pub(super) fn locate(&mut self, client: usize, attempt: u64, key: Bytes) {
        if !self.members.is_empty() {
            return self.request_route(client, attempt, key);
        }
        let route = lookup_response(
            self.find_newest_region(|region| region.contains(&key)),
            KeyView::Raw,
        );
        self.complete(client, attempt, Completion::Route(Box::new(route)));
    }

    /// Returns the newest region that satisfies `holds`, and its leader.
    pub(super) fn find_newest_region(
        &self,
        holds: impl Fn(&Region) -> bool,
    ) -> Option<(Region, Option<Peer>)> {
        let newest = self.newest_regions().into_values();
        let region = newest
            .filter(holds)
            .max_by_key(|region| region.epoch.version)?;
        let leader = self.leader(region.id);
        let leader = leader.and_then(|index| region.peer_on(self.stores[index].host.id));
        Some((region, leader))
    }

    fn on_task_finished(&mut self, client: usize, finished: TaskResult) {
        for operation in &finished.operations {
            self.context.trace(format_args!(
                "client {client} {} {:?} -> {:?}",
                operation.key, operation.action, operation.outcome
            ));
        }
        let TaskResult {
            operations,
            is_scan,
            succeeded,
            unknown,
            across_split,
        } = finished;
        let now = self.context.now();
        let report = &mut self.context.report;
        report.operations += 1;
        report.succeeded += u64::from(succeeded);
        report.unknown += u64::from(unknown);
        if is_scan && succeeded {
            report.probe("scanned");
            if across_split {
                report.probe("scan_across_split");
            }
        }
        if let Some(healed) = &mut self.healed {
            healed.is_scanned |= is_scan && succeeded && operations.len() == self.keys.len();
            if let ([operation], false) = (&operations[..], succeeded) {
                match operation.action {
                    Action::Get => healed.unread.push(operation.key.clone()),
                    _ => healed.unwritten.push(operation.key.clone()),
                }
            }
        } else if let Some(drill) = &mut self.drill {
            drill.on_finished(client, succeeded, now);
        } else {
            self.workload.on_finished(client, &operations, report);
        }
        self.history.extend(operations);
        let pause = match self.healed {
            None if self.drill.is_some() => drill::WRITE_INTERVAL,
            None => self.workload.pause(client, now),
            Some(_) => Duration::from_millis(self.context.random.between(1, 25)),
        };
        let begin = SimEvent::Begin { client };
        self.context.schedule.after(pause, begin);
    }
}
