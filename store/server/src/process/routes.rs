//! The services of a store for operators: backups, clones, samples and watchers.

use std::net::SocketAddr;
use std::time::Duration;

use tinykv_backup::Cluster;
use tinykv_client::Credentials;
use tinykv_client::placement::Link;
use tinykv_process::clones::{Clones, Parent};
use tinykv_process::failure::Failure;
use tinykv_proto::backup::backup_server::BackupServer;
use tinykv_proto::explain::activity_server::ActivityServer;
use tinykv_proto::store::changes_server::ChangesServer;
use tonic::service::Routes;

use super::config::Settings;
use crate::backup::cloning;
use crate::backup::grpc::Backups;
use crate::regions::reporting::Reporting;
use crate::serve::Calls;
use crate::serve::activity::{Activity, Samples};

/// Timeout for a backup's calls to placement.
const CALL_TIME_MAX: Duration = Duration::from_secs(10);

/// Starts the backup schedule. Returns the operator services together with the client services.
pub(super) fn routes(
    calls: &Calls,
    reporting: &Reporting,
    settings: &Settings,
    (addr, credentials, memory): (SocketAddr, &Credentials, u64),
) -> Result<Routes, Failure> {
    let activity = calls.record_in(Activity::new(settings, reporting.store)?);
    let routes = calls
        .routes()
        .add_service(ActivityServer::new(Samples::new(
            activity,
            reporting.clone(),
        )))
        .add_service(ChangesServer::new(reporting.clone()));
    let link = Link::new_with(
        &super::members(settings),
        CALL_TIME_MAX,
        credentials.clone(),
    );
    let backups = Backups::new(calls.clone(), reporting.clone(), Cluster::new(link), memory);
    reporting.platform.spawn(
        "backup schedule",
        Box::pin(backups.clone().follow_schedule()),
    );
    let (cloned, reporting) = (calls.clone(), reporting.clone());
    let parent = Parent {
        data_dir: settings.data_dir.clone(),
        addr,
        advertised: settings.advertised(addr),
        resp_addr: settings.resp_addr,
        security: settings.common.security.clone(),
        memory,
        seed: Box::new(move |request, path, _| cloning::seed(&cloned, &reporting, request, path)),
    };
    Ok(routes
        .add_service(BackupServer::new(backups))
        .add_service(Clones::server(parent)))
}
