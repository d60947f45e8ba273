//! RPCs for stores (bootstrap, registration, heartbeats and lookups), ids and settings.

use std::time::Duration;

use tinykv_process::identity::StartHistory;
use tinykv_proto::pdpb;
use tinykv_raft::{GroupId, PeerId};
use tinykv_replica::{Region, StoreId};
use tonic::Status;

use super::local_member::REGISTER;
use super::{Service, error_header, refusal_header, unavailable};
use crate::convert::{
    feed_settings_to_proto, node_state, region_from_proto, removed_to_proto, state_copy,
    stats_from_proto, stats_to_proto, store_from_proto, store_to_proto,
    tombstone_report_from_proto,
};
use crate::leadership::Leadership;
use crate::readiness::{Process, SupportedVersions};
use crate::schedule::{Cluster, LoadSplit};
use crate::state::{
    Command, IDS_PER_COMMAND_MAX, Refusal, STORE_HEARTBEAT_INTERVAL_MS, Settings, State,
    StoreLifecycle, StoreRecord,
};
use crate::view::{StoreState, StoreStats};

/// Time for which a registration watches the store that it would replace. It is below a store's timeout.
const HOLDER_WATCH_TIME: Duration = Duration::from_millis(2_400);

/// Checks that a store's call comes from its registered data directory and process start (D9, M12).
pub(super) fn check_sender(
    state: &State,
    header: Option<&pdpb::RequestHeader>,
    store: StoreId,
) -> Result<(), (pdpb::ErrorType, String)> {
    if state.has_left(store) {
        let message = Refusal::TombstoneStore { store }.to_string();
        return Err((pdpb::ErrorType::StoreTombstone, message));
    }
    let Some(known) = state.stores().get(&store) else {
        let message = format!("store {store} is unknown");
        return Err((pdpb::ErrorType::EntryNotFound, message));
    };
    let (sender, incarnation, start) = header.map_or((0, 0, 0), |header| {
        (
            header.sender_id,
            header.sender_incarnation,
            header.sender_start,
        )
    });
    // The copy from which placement was rebuilt may lack this start. The store registers again.
    if state.generation() > 0 && incarnation == known.incarnation && start > known.start_number {
        let message = format!("start {start} of store {store} is not registered");
        return Err((pdpb::ErrorType::EntryNotFound, message));
    }
    let process = header.map_or(0, |header| header.sender_process);
    let is_same_process = process == 0 || known.process == 0 || process == known.process;
    let is_same_start = start == known.start_number && is_same_process;
    if sender == store.0 && incarnation == known.incarnation && !is_same_start && known.process != 0
    {
        return Err((pdpb::ErrorType::Unknown, known.copy_refusal().to_string()));
    }
    if sender != store.0 || incarnation != known.incarnation || !is_same_start {
        let message = format!(
            "store {store} registered with incarnation {:016x} and start {}, this call is from \
             store {sender} with incarnation {incarnation:016x} and start {start}",
            known.incarnation, known.start_number
        );
        return Err((pdpb::ErrorType::Unknown, message));
    }
    Ok(())
}

impl Service {
    pub(super) async fn bootstrap_cluster(
        &self,
        message: pdpb::BootstrapRequest,
    ) -> Result<pdpb::BootstrapResponse, Status> {
        self.require_leadership().await?;
        let header = self.header(message.header.as_ref())?;
        let command = bootstrap_command(&message).map_err(Status::invalid_argument)?;
        let sender = message.header.as_ref().map_or(0, |header| header.sender_id);
        let knowledge = SupportedVersions::from_proto(message.cluster_version_max, 0);
        if let Some(why) = self.why_outdated(StoreId(sender), knowledge) {
            let header = error_header(header, pdpb::ErrorType::Unknown, why);
            return Ok(pdpb::BootstrapResponse {
                header: Some(header),
            });
        }
        let header = self.change(header, &command).await?;
        Ok(pdpb::BootstrapResponse {
            header: Some(header),
        })
    }

    pub(super) async fn register_store(
        &self,
        message: pdpb::PutStoreRequest,
    ) -> Result<pdpb::PutStoreResponse, Status> {
        let leadership = self.require_any_leadership().await?;
        let header = self.store_header(message.header.as_ref())?;
        let store = store_from_request(message.store.as_ref(), message.header.as_ref())
            .map_err(Status::invalid_argument)?;
        let knowledge = SupportedVersions::from_proto(message.cluster_version_max, 0);
        self.report_to_raise(&leadership, store.id, knowledge)?;
        let header = match self.why_outdated(store.id, knowledge) {
            Some(why) => {
                self.record_store_refusal(REGISTER, store.id, why.clone());
                error_header(header, pdpb::ErrorType::Unknown, why)
            }
            None => {
                let starts = StartHistory::from_proto(&message.starts);
                let taken = self.check_address_holders(&leadership, &store).await?;
                let command = Command::StartStore { store, starts };
                match taken {
                    None => self.change(header, &command).await?,
                    Some(refusal) => {
                        self.record_refusal(&command, &refusal);
                        refusal_header(header, &refusal)
                    }
                }
            }
        };
        Ok(pdpb::PutStoreResponse {
            header: Some(header),
        })
    }

    /// Returns a refusal if `store` would replace a store that is running.
    ///
    /// # Errors
    /// UNAVAILABLE while that store has neither sent a heartbeat nor become disconnected.
    async fn check_address_holders(
        &self,
        leadership: &Leadership,
        store: &StoreRecord,
    ) -> Result<Option<Refusal>, Status> {
        let group = self.group();
        let connected_holder = || {
            // Lock order: the state, then the coordinator.
            let (state, coordinator) = (group.state().read(), leadership.coordinator());
            state.replaced_by(store).into_iter().find_map(|id| {
                let holder = coordinator.view().stores.get(&id)?;
                match holder.state(state.settings(), group.now()) {
                    StoreState::Disconnected | StoreState::Down => None,
                    _ => Some((id, holder.heard_at)),
                }
            })
        };
        if connected_holder().is_none() {
            return Ok(None);
        }
        // An earlier heartbeat may be the last one of a process that has ended.
        let halfway = group.now() + HOLDER_WATCH_TIME / 2;
        group.sleep(HOLDER_WATCH_TIME).await;
        let address = store.address.clone();
        match connected_holder() {
            None => Ok(None),
            Some((holder, heard_at)) if heard_at > Some(halfway) => {
                Ok(Some(Refusal::AddressTaken { address, holder }))
            }
            Some((holder, _)) => Err(Status::unavailable(format!(
                "store {holder} may still run at {address}"
            ))),
        }
    }

    pub(super) async fn change_settings(
        &self,
        message: pdpb::PutClusterConfigRequest,
    ) -> Result<pdpb::PutClusterConfigResponse, Status> {
        self.require_leadership().await?;
        let header = self.header(message.header.as_ref())?;
        let replica_count = message.cluster.map_or(0, |cluster| cluster.max_peer_count);
        let known = *self.group().state().read().settings();
        let settings = Settings {
            replica_count,
            ..known
        };
        let header = self
            .change(header, &Command::ChangeSettings(settings))
            .await?;
        Ok(pdpb::PutClusterConfigResponse {
            header: Some(header),
        })
    }

    pub(super) async fn allocate_ids(
        &self,
        message: pdpb::AllocIdRequest,
    ) -> Result<pdpb::AllocIdResponse, Status> {
        let leadership = self.require_leadership().await?;
        let header = self.header(message.header.as_ref())?;
        let count = message.count.max(1);
        if count > IDS_PER_COMMAND_MAX {
            return Err(Status::invalid_argument(format!(
                "{IDS_PER_COMMAND_MAX} ids can be allocated at once, not {count}"
            )));
        }
        let ids = self
            .leader_loop()
            .take_ids(&leadership, count)
            .await
            .map_err(|error| unavailable(&error))?;
        Ok(pdpb::AllocIdResponse {
            header: Some(header),
            id: ids.end - 1,
            count,
        })
    }

    pub(super) async fn on_store_heartbeat(
        &self,
        message: pdpb::StoreHeartbeatRequest,
    ) -> Result<pdpb::StoreHeartbeatResponse, Status> {
        let leadership = self.require_any_leadership().await?;
        let header = self.store_header(message.header.as_ref())?;
        let id = message.stats.as_ref().map(|stats| stats.store_id);
        let id = id.ok_or_else(|| Status::invalid_argument("the heartbeat has no stats"))?;
        let id = StoreId(id);
        let group = self.group();
        let knowledge = SupportedVersions::from_proto(
            message.cluster_version_max,
            message.cluster_version_required,
        );
        self.report_to_raise(&leadership, id, knowledge)?;
        let checked = match self.why_outdated(id, knowledge) {
            Some(why) => Err((pdpb::ErrorType::Unknown, why)),
            None => {
                let state = group.state().read();
                check_sender(&state, message.header.as_ref(), id)
                    .map(|()| (*state.settings(), state.replicas_wanted()))
            }
        };
        let (settings, wanted) = match checked {
            Ok(known) => known,
            Err((kind, sentence)) => {
                return Ok(pdpb::StoreHeartbeatResponse {
                    header: Some(error_header(header, kind, sentence)),
                    ..pdpb::StoreHeartbeatResponse::default()
                });
            }
        };
        let version = group.state().read().cluster_version();
        let version_wanted = {
            let mut readiness = leadership.readiness();
            readiness.on_report(Process::Store(id), knowledge);
            readiness.on_response(id, version);
            readiness.wanted_version()
        };
        self.on_store_time(id, &message);
        self.on_cleared(message.cleared).await;
        self.shared
            .archives
            .on_raised_fence(&message.raised_fence)
            .await;
        let stats = stats_from_proto(&message);
        let state = leadership.on_store_heartbeat(id, stats, &settings, group.now());
        let collected =
            leadership.on_tombstone_report(id, &tombstone_report_from_proto(&message), group.now());
        let drawn = self.leader_loop().allocate_timestamps(&leadership, 1).await;
        self.leader_loop().succession.on_heartbeat(id, group.now());
        let to_verify = Cluster::new(leadership.coordinator().view(), &settings, group.now())
            .regions_to_verify(id);
        let load_splits = load_splits_to_proto(leadership.coordinator().load_splits(id));
        let full_stores = |is_wanted: fn(&StoreStats) -> bool| {
            let coordinator = leadership.coordinator();
            let stores = coordinator.view().stores.iter();
            let full = stores.filter(|(_, it)| it.stats.is_busy && is_wanted(&it.stats));
            full.map(|(id, _)| id.0).collect()
        };
        Ok(pdpb::StoreHeartbeatResponse {
            header: Some(header),
            full_store_ids: full_stores(|_| true),
            cramped_store_ids: full_stores(|stats| {
                let space = stats.space.unwrap_or_default();
                stats.available_bytes < space.reserve_bytes / 2
            }),
            cluster_version: env!("CARGO_PKG_VERSION").into(),
            state: node_state(state).into(),
            wanted_replicas: wanted,
            interval_ms: STORE_HEARTBEAT_INTERVAL_MS,
            // The allocation keeps the persisted bound current. The next start checks its clock
            // against that bound.
            time_ms: drawn.map_or(0, |_| group.time_ms()),
            wants_presence: collected.wants_presence,
            version,
            version_wanted,
            feeds: Some(feed_settings_to_proto(&settings)),
            move_bytes_per_s: u64::from(settings.move_kib_per_s) << 10,
            backup_cpu_percent: settings.backup_cpu_percent,
            verify_region_ids: to_verify.iter().map(|it| it.0).collect(),
            load_splits,
            recreations: super::losses::recreations(&leadership, id, &message),
            ..state_for_store(&group.state().read(), id, &message, &collected.deletable)
        })
    }

    /// Records the time that a store has kept. A member that has just started may not know the time
    /// itself.
    fn on_store_time(&self, store: StoreId, message: &pdpb::StoreHeartbeatRequest) {
        let reported = (message.time_ms > 0).then(|| Duration::from_millis(message.time_ms));
        let group = self.group();
        let (wall, now) = (group.wall_clock(), group.now());
        let state = group.state().read();
        let present = state.present_stores();
        group
            .clock()
            .on_store_time(store, reported, present, wall, now);
    }

    pub(super) async fn find_store(
        &self,
        message: pdpb::GetStoreRequest,
    ) -> Result<pdpb::GetStoreResponse, Status> {
        // Older stores need each other's addresses while the raise waits for them.
        let leadership = self.require_any_leadership().await?;
        let header = self.header(message.header.as_ref())?;
        let id = StoreId(message.store_id);
        let store = self.group().state().read().stores().get(&id).cloned();
        let Some(store) = store else {
            // TiKV's Go clients recognize a removed store by this exact wording.
            let sentence = format!("invalid store ID {id}, not found");
            return Ok(pdpb::GetStoreResponse {
                header: Some(error_header(
                    header,
                    pdpb::ErrorType::EntryNotFound,
                    sentence,
                )),
                ..pdpb::GetStoreResponse::default()
            });
        };
        let coordinator = leadership.coordinator();
        let stats = coordinator
            .view()
            .stores
            .get(&id)
            .map(|known| stats_to_proto(id, &known.stats));
        Ok(pdpb::GetStoreResponse {
            header: Some(header),
            store: Some(store_to_proto(&store)),
            stats,
        })
    }

    pub(super) async fn all_stores(
        &self,
        message: pdpb::GetAllStoresRequest,
    ) -> Result<pdpb::GetAllStoresResponse, Status> {
        self.require_any_leadership().await?;
        let header = self.header(message.header.as_ref())?;
        let state = self.group().state().read();
        let stores = state
            .stores()
            .values()
            .filter(|store| {
                !message.exclude_tombstone_stores || store.life != StoreLifecycle::Tombstone
            })
            .map(store_to_proto);
        Ok(pdpb::GetAllStoresResponse {
            header: Some(header),
            stores: stores.collect(),
        })
    }
}

fn load_splits_to_proto(splits: &[LoadSplit]) -> Vec<pdpb::LoadSplit> {
    let convert = |split: &LoadSplit| pdpb::LoadSplit {
        region_id: split.region.0,
        version: split.version,
        parts: split.parts,
    };
    splits.iter().map(convert).collect()
}

/// Returns the part of a heartbeat response that comes from the state. It is read at one instant, so
/// that a store's copy contains every safe point that the store uses.
fn state_for_store(
    state: &State,
    store: StoreId,
    heartbeat: &pdpb::StoreHeartbeatRequest,
    deletable: &[(GroupId, PeerId)],
) -> pdpb::StoreHeartbeatResponse {
    let is_outdated = heartbeat.state_revision < state.revision();
    pdpb::StoreHeartbeatResponse {
        safe_point: state.history().safe_point,
        cleared: state.history().cleared,
        has_archive: state.archive().is_active,
        role: crate::archive::role(state),
        timestamp_bound_ms: state.timestamp_bound_ms(),
        replicas_to_replace: state.replicas_to_replace(store) as u64,
        forgotten: removed_to_proto(deletable),
        registrations: (is_outdated || heartbeat.wants_registrations || !deletable.is_empty())
            .then(|| state.registrations().to_proto()),
        state_copy: is_outdated.then(|| state_copy(state)).flatten(),
        ..pdpb::StoreHeartbeatResponse::default()
    }
}

fn bootstrap_command(message: &pdpb::BootstrapRequest) -> Result<Command, String> {
    let store = store_from_request(message.store.as_ref(), message.header.as_ref())?;
    // TiKV's request has one region, and TinyKV's lists all of them.
    let named = if message.regions.is_empty() {
        message.region.as_slice()
    } else {
        &message.regions
    };
    let regions: Result<Vec<Region>, String> = named.iter().map(region_from_proto).collect();
    let regions = regions?;
    let edges = tinykv_keys::bootstrap_regions();
    let fits = regions.len() == edges.len()
        && regions
            .iter()
            .zip(&edges)
            .all(|(region, edge)| region.start == edge.start[..] && region.end == edge.end[..]);
    if !fits {
        return Err("the first regions do not lie between the bootstrap edges".into());
    }
    Ok(Command::Bootstrap { store, regions })
}

fn store_from_request(
    store: Option<&tinykv_proto::metapb::Store>,
    header: Option<&pdpb::RequestHeader>,
) -> Result<StoreRecord, String> {
    let store = store.ok_or("the request names no store")?;
    let header = header.ok_or("the request has no header")?;
    store_from_proto(store, header)
}
