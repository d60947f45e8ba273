//! Joins a store to its cluster, bootstrapping the cluster if necessary.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use tinykv_env::Env;
use tinykv_keys::KeyView;
use tinykv_machine::apply::StoreMachine;
use tinykv_node::handle::NodeHandle;
use tinykv_process::failure::Failure;
use tinykv_process::identity::DataDir;
use tinykv_process::process::Stop;
use tinykv_process::reachable::warn_if_wildcard;
use tinykv_proto::{metapb, pdpb};
use tinykv_replica::{BirthParams, StoreId};

use super::bootstrap::Plan;
use super::config::Settings;
use crate::backup::cloning;
use crate::context::convert::region_to_proto;
use crate::context::placement::{CallError, Placement, call_failure, directory_failure};

/// Interval at which the first regions are polled for a leader.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Gives a new data directory a store identity in placement's cluster. Returns false if a stop is
/// requested first.
pub(super) async fn create_identity(
    dir: &mut DataDir,
    placement: &Placement,
    settings: &Settings,
    stop: &Stop,
) -> Result<bool, Failure> {
    let Some(cluster_id) = placement
        .retry(stop, || placement.choose_cluster(&settings.placement))
        .await
    else {
        return Ok(false);
    };
    let cluster_id = cluster_id.map_err(call_failure)?;
    let Some(ids) = placement.retry(stop, || placement.allocate(1)).await else {
        return Ok(false);
    };
    let store_id = *ids.map_err(call_failure)?.start();
    let identity = dir.establish(cluster_id, store_id)?;
    placement.identify(identity, dir.record().starts());
    tracing::info!(
        store = store_id,
        cluster = cluster_id,
        "registered a new store"
    );
    Ok(true)
}

/// Registers a restarted store before any of its peers becomes active, so that a process on an
/// outdated copy of the data directory fails here (D9). If placement is unavailable, the store
/// continues provisionally, and the other stores detect copies.
///
/// # Errors
/// Fails if placement rejects the store.
pub(super) async fn rejoin(
    placement: &Placement,
    card: &metapb::Store,
    data_dir: &Path,
) -> Result<(), Failure> {
    match placement.put_store(card.clone()).await {
        Ok(()) => Ok(()),
        // The store last stopped before the cluster was bootstrapped.
        Err(CallError::Refused {
            kind: pdpb::ErrorType::NotBootstrapped,
            ..
        }) => Ok(()),
        Err(error) if error.is_temporary() => Ok(()),
        Err(error) => Err(directory_failure(error, data_dir)),
    }
}

/// Builds the description with which the store registers.
pub(super) fn store_descriptor(
    settings: &Settings,
    listening_on: SocketAddr,
    store: StoreId,
    wall_clock: Duration,
) -> metapb::Store {
    let address = settings.advertised(listening_on);
    if settings.advertise_addr.is_none() {
        warn_if_wildcard(settings.addr, &address);
    }
    let labels = settings.labels.iter().map(|label| metapb::StoreLabel {
        key: label.key.clone(),
        value: label.value.clone(),
    });
    metapb::Store {
        id: store.0,
        address: address.clone(),
        labels: labels.collect(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        peer_address: address.clone(),
        status_address: address,
        start_timestamp: i64::try_from(wall_clock.as_secs()).unwrap_or(i64::MAX),
        ..metapb::Store::default()
    }
}

/// Bootstraps the cluster unless another store has. Returns false if a stop is requested first.
pub(super) async fn maybe_bootstrap(
    placement: &Placement,
    card: &metapb::Store,
    node: &NodeHandle<StoreMachine>,
    env: &dyn Env,
    data_dir: &Path,
    stop: &Stop,
) -> Result<bool, Failure> {
    let founding = Bootstrapper {
        placement,
        descriptor: card,
        node,
        env,
        data_dir,
        stop,
    };
    match founding.maybe_bootstrap().await {
        None => Ok(false),
        Some(founded) => founded.map(|()| true),
    }
}

struct Bootstrapper<'a> {
    placement: &'a Placement,
    descriptor: &'a metapb::Store,
    node: &'a NodeHandle<StoreMachine>,
    env: &'a dyn Env,
    data_dir: &'a Path,
    stop: &'a Stop,
}

/// The result of a step, or `None` if a stop was requested.
type Outcome<T> = Option<Result<T, Failure>>;

impl Bootstrapper<'_> {
    async fn maybe_bootstrap(&self) -> Outcome<()> {
        match cloning::peers_to_create(self.env, self.data_dir) {
            Err(failure) => return Some(Err(failure)),
            Ok(None) => {}
            Ok(Some(births)) => {
                self.execute(births).await?;
                return Some(
                    cloning::remove_inherited_file(self.env, self.data_dir)
                        .map_err(Failure::data_directory),
                );
            }
        }
        match Plan::load(self.env, self.data_dir) {
            Err(error) => Some(Err(Failure::data_directory(error))),
            Ok(Some(plan)) => self.offer(&plan).await,
            Ok(None) if !self.node.directory().all().is_empty() => Some(Ok(())),
            Ok(None) => match self
                .call_placement(|| self.placement.is_bootstrapped())
                .await?
            {
                Err(failure) => Some(Err(failure)),
                Ok(true) => Some(Ok(())),
                Ok(false) => self.plan().await,
            },
        }
    }

    async fn plan(&self) -> Outcome<()> {
        let ids = self
            .call_placement(|| self.placement.allocate(Plan::ids_needed()))
            .await?;
        let plan = match ids {
            Ok(ids) => Plan::new(ids),
            Err(failure) => return Some(Err(failure)),
        };
        if let Err(error) = plan.save(self.env, self.data_dir) {
            return Some(Err(Failure::data_directory(error)));
        }
        self.offer(&plan).await
    }

    /// Offers the plan to placement, and executes it if it is accepted.
    async fn offer(&self, plan: &Plan) -> Outcome<()> {
        let store = StoreId(self.descriptor.id);
        let regions = plan.regions(store);
        let shown = regions
            .iter()
            .filter_map(|region| region_to_proto(region, KeyView::Stored));
        let shown: Vec<metapb::Region> = shown.collect();
        match self.call_placement(|| self.is_accepted(&shown)).await? {
            Err(failure) => return Some(Err(failure)),
            Ok(true) => {
                self.execute(plan.peers_to_create(store)).await?;
                tracing::info!(regions = shown.len(), "founded the cluster");
            }
            Ok(false) => tracing::info!("another store founded the cluster"),
        }
        let removed = Plan::remove(self.env, self.data_dir);
        Some(removed.map_err(Failure::data_directory))
    }

    /// Offers the regions to placement, and returns whether they are the cluster's first regions.
    async fn is_accepted(&self, planned: &[metapb::Region]) -> Result<bool, CallError> {
        let offered = self
            .placement
            .bootstrap(self.descriptor.clone(), planned.to_vec())
            .await;
        match offered {
            Ok(()) => Ok(true),
            Err(CallError::Refused {
                kind: pdpb::ErrorType::AlreadyBootstrapped,
                ..
            }) => self.was_accepted_earlier(planned).await,
            Err(error) => Err(error),
        }
    }

    /// Returns whether this plan bootstrapped the cluster in an earlier attempt whose response was
    /// lost.
    async fn was_accepted_earlier(&self, planned: &[metapb::Region]) -> Result<bool, CallError> {
        let Some(first) = planned.first() else {
            return Ok(false);
        };
        let known = self.placement.region(first.id).await?;
        Ok(known.is_some_and(|known| known.peers == first.peers))
    }

    /// Creates the peers and waits until each is a leader, which implies that its creation is
    /// durable.
    async fn execute(&self, births: Vec<BirthParams>) -> Option<()> {
        let directory = self.node.directory();
        let groups: Vec<_> = births.iter().map(|birth| birth.state.region.id).collect();
        for birth in births {
            if directory.group(birth.state.region.id).is_none() {
                self.node.create(birth);
            }
        }
        let led = |group| {
            let entry = directory.group(group);
            entry.is_some_and(|entry| entry.view().leader.is_some())
        };
        while !groups.iter().copied().all(led) {
            tokio::select! {
                () = tokio::time::sleep(POLL_INTERVAL) => {}
                () = self.stop.requested() => return None,
            }
        }
        Some(())
    }

    async fn call_placement<T, F>(&self, call: impl Fn() -> F) -> Outcome<T>
    where
        F: Future<Output = Result<T, CallError>> + Send,
    {
        let answer = self.placement.retry(self.stop, call).await?;
        Some(answer.map_err(call_failure))
    }
}
