//! Handles the messages and faults that reach a host from outside.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use tinykv_env::CrashMode;
use tinykv_node::transport::{Resolver, SnapshotHeader};
use tinykv_raft::LeaderPriority;
use tinykv_replica::{
    Event, Heartbeat, ReceivedSnapshot, RegionState, SnapshotHandle, SnapshotSend, StateMachine,
    StoreId,
};

use super::super::envelope::{Envelope, OpenResult, refusal_probe, round_trip_snapshot_header};
use super::super::event::{Context, DISCONNECT_DELAY, SimEvent};
use super::super::process::AnyHost;
use super::{Computer, DataLossFault, Frame, Host, HostError, without_faults};

/// Minimum durable size of the newest segment before an older one may be damaged. Its frames prove
/// that the older segment was durable.
const PROOF_BYTES: u64 = 12 << 10;

impl<S: StateMachine> AnyHost for Host<S> {
    fn life(&self) -> u64 {
        self.life
    }

    fn is_running(&self) -> bool {
        self.running.is_some()
    }

    fn computer(&mut self) -> &mut Computer {
        &mut self.computer
    }

    fn crash(&mut self, mode: CrashMode) {
        if self.computer.sync_has_failed() && self.computer.data_loss.is_none() {
            self.computer.data_loss = Some(DataLossFault::CrashedAtFailedSync);
        }
        (self.running, self.directory) = (None, None);
        self.life += 1;
        self.computer.paused_until = Duration::ZERO;
        self.computer.failing_sync = None;
        self.computer.env.crash(mode);
        self.computer.system.crash(CrashMode::DropUnsynced);
    }

    fn post(&mut self, context: &mut Context, event: Event) {
        Host::post(self, context, event);
    }

    fn set_leader_priority(&mut self, context: &mut Context, leader_priority: LeaderPriority) {
        self.config.leader_priority = leader_priority;
        self.post(context, Event::SetLeaderPriority(leader_priority));
    }

    fn leads(&self) -> bool {
        let running = self.running.as_ref();
        running.is_some_and(|running| !running.leads.is_empty())
    }

    fn is_stalled(&self) -> bool {
        let running = self.running.as_ref();
        running.is_some_and(|running| running.shards.stalled_since().is_some())
    }

    fn on_heartbeat(&mut self, context: &mut Context, from: StoreId, heartbeat: Heartbeat) {
        let now = self.local_time(context);
        if let Some(running) = &mut self.running {
            running.liveness.on_heartbeat(from, heartbeat, now);
            self.poll_liveness(context);
        }
    }

    fn on_unreachable(&mut self, context: &mut Context, gone: StoreId) {
        let now = self.local_time(context);
        if let Some(running) = &mut self.running {
            running.liveness.on_unreachable(gone, now);
        }
        self.post(context, Event::StoreUnreachable(gone));
    }

    fn deliver(&mut self, context: &mut Context, envelope: &Envelope) {
        let Some(running) = &self.running else {
            return;
        };
        let log_keeps_up = !running.log_is_stuck;
        let mut registered = self.destination(envelope.from());
        if let (Some(registered), None) = (&mut registered, &self.resolver) {
            registered.incarnation = context.identities.incarnation(envelope.from());
            registered.address = context
                .addresses
                .known(self.id, envelope.from())
                .cloned()
                .unwrap_or_default();
        }
        let here = self.directory().identity().expect("it was established");
        let (messages, restarted, introduced) =
            match envelope.open(&running.roster, &here, registered.as_ref()) {
                OpenResult::Refused(rejection) => {
                    if rejection.is_final() {
                        let (at, life) = (envelope.from(), envelope.life);
                        context
                            .schedule
                            .after(DISCONNECT_DELAY, SimEvent::Expelled { at, life });
                    }
                    return context.report.probe(refusal_probe(&rejection));
                }
                OpenResult::Messages {
                    messages,
                    restarted,
                    introduced,
                } => (messages, restarted, introduced),
            };
        match (introduced, &self.resolver) {
            (Some(destination), Some(resolver)) if registered.is_none() => {
                context.report.probe("member_introduced_itself");
                resolver.on_address_announced(envelope.from(), destination);
            }
            (Some(destination), None) => {
                context.report.probe("store_announced_its_address");
                context
                    .addresses
                    .on_announced(self.id, envelope.from(), destination.address);
            }
            _ => {}
        }
        for message in messages {
            if restarted {
                self.post(context, Event::StoreDead(message.from.store));
            }
            let archives = context.archives.as_ref();
            if archives.is_some_and(|it| it.site().lost_region == Some(message.group)) {
                continue;
            }
            let keeps_up = log_keeps_up
                && !archives.is_some_and(|it| it.drops_entries(message.group, context.now()));
            if !message.carries_entries() || keeps_up && self.admit_entries(&message) {
                self.post(context, Event::Message(message));
            }
        }
    }

    fn receive_snapshot(
        &mut self,
        context: &mut Context,
        send: SnapshotSend,
        data: &[(Bytes, Bytes)],
    ) -> Result<bool, HostError> {
        let fits = self.has_room_for(data);
        let Some(running) = self.running.as_mut().filter(|_| fits) else {
            return Ok(false);
        };
        let handle = SnapshotHandle(running.next_snapshot);
        running.next_snapshot += 1;
        if let Err(error) = self.keep_snapshot(handle, data) {
            self.discard_snapshot(handle);
            return match self.engine_failure(&error) {
                Some(failure) => Err(failure),
                None => {
                    context.report.probe("snapshot_without_space");
                    Ok(false)
                }
            };
        }
        let header = round_trip_snapshot_header(&SnapshotHeader {
            message: send.message,
            state: RegionState::clone(&send.state),
        });
        let received = ReceivedSnapshot {
            message: header.message,
            state: header.state,
            handle,
        };
        self.post(context, Event::SnapshotReceived(Box::new(received)));
        Ok(true)
    }

    fn last_synced_frame(&self) -> Option<Frame> {
        self.computer
            .frame_before(self.running.as_ref()?.wal.durable())
    }

    fn damage_log(&mut self, place: u64) -> bool {
        let Some(running) = &self.running else {
            return false;
        };
        let status = running.wal.status();
        let (segment, offset) = (status.durable.0 >> 32, status.durable.0 & 0xffff_ffff);
        if status.segments_used < 2 || status.end.0 >> 32 != segment || offset < PROOF_BYTES {
            return false;
        }
        let file = without_faults(&self.computer.env, || self.computer.file_of(segment - 1));
        let Some((path, len)) = file else {
            return false;
        };
        // Damage the first frame, which is certain to be part of the log.
        let offset = place % len;
        let flipped = self
            .computer
            .env
            .flip(Path::new(&path), offset, 1 << (place % 8));
        let flipped = flipped.is_ok();
        if flipped {
            self.computer.data_loss = Some(DataLossFault::DamagedLog);
        }
        flipped
    }
}
