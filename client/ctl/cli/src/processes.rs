//! Connections to all processes of a cluster, for requests sent to each of them.

use std::time::Duration;

use tinykv_client::Credentials;
use tinykv_console::failure::Failure;
use tinykv_placement::view::StoreState;
use tinykv_proto::explain::process_client::ProcessClient;
use tinykv_proto::explain::{ExamineRequest, Vitals};
use tinykv_tls::{Channel, Recipient};
use tonic::{Code, Response, Status};

use crate::status::Overview;

/// A placement member or a store.
#[derive(Clone, Debug)]
pub(crate) struct Process {
    /// The display name.
    pub(crate) name: String,
    /// The store id, or `None` for a placement member.
    pub(crate) store: Option<u64>,
    pub(crate) leads_placement: bool,
    pub(crate) channel: Channel,
}

/// Returns the placement members, then all stores except tombstones. Each call to them times out
/// after `timeout`, not counting the time to connect.
pub(crate) fn list_all(
    overview: &Overview,
    credentials: &Credentials,
    timeout: Duration,
) -> Vec<Process> {
    let members = overview.members.iter().map(|it| {
        (
            format!("placement member {}", it.name),
            &it.address,
            None,
            it.leader,
        )
    });
    let stores = overview
        .stores
        .iter()
        .filter(|it| StoreState::from_name(&it.state) != StoreState::Tombstone);
    let stores = stores.map(|it| {
        (
            format!("store {} ({})", it.id, it.address),
            &it.address,
            Some(it.id),
            false,
        )
    });
    let credentials = credentials.for_long_calls();
    let cluster = overview.cluster_id;
    let recipient = |store| match store {
        Some(store) => Recipient::store(cluster, store),
        None => Recipient::Placement { cluster },
    };
    let process = |(name, address, store, leads_placement): (_, &String, _, _)| Process {
        name,
        store,
        leads_placement,
        channel: credentials
            .channel(address)
            .with_timeout(timeout)
            .to(recipient(store)),
    };
    members.chain(stores).map(process).collect()
}

impl Process {
    /// Returns the process's vitals, first setting its log level unless `log_level` is empty.
    pub(crate) async fn fetch_vitals(&self, log_level: &str) -> Result<Vitals, Failure> {
        let request = ExamineRequest {
            log_level: log_level.to_owned(),
        };
        self.unpack_response(
            ProcessClient::new(self.channel.clone())
                .examine(request)
                .await,
        )
    }

    pub(crate) fn unpack_response<T>(
        &self,
        answer: Result<Response<T>, Status>,
    ) -> Result<T, Failure> {
        answer
            .map(Response::into_inner)
            .map_err(|status| self.failure(&status))
    }

    pub(crate) fn failure(&self, status: &Status) -> Failure {
        match status.code() {
            Code::Unavailable | Code::Cancelled | Code::Unknown => {
                Failure::Unreachable(format!("{} does not answer", self.name))
            }
            _ => Failure::Refused(format!("{}: {}", self.name, status.message())),
        }
    }
}
