//! The services of a store for operators: backups, exports, clones, samples and watchers.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tinykv_backup::{Cluster, Keys};
use tinykv_client::Credentials;
use tinykv_client::placement::Link;
use tinykv_process::clones::{Clones, Parent};
use tinykv_process::failure::Failure;
use tinykv_proto::backup::backup_server::BackupServer;
use tinykv_proto::explain::activity_server::ActivityServer;
use tinykv_proto::export::export_server::ExportServer;
use tinykv_proto::rebuild::rebuild_server::RebuildServer;
use tinykv_proto::store::changes_server::ChangesServer;
use tonic::service::Routes;

use super::config::Settings;
use super::hooks::StoreHooks;
use super::services::Services;
use crate::archive::coordinator;
use crate::backup::cloning;
use crate::backup::grpc::Backups;
use crate::backup::reading::Exports;
use crate::context::StoreContext;
use crate::feed::live::Feed;
use crate::regions::reporting::rebuild::RebuildService;
use crate::serve::activity::{Activity, ActivityOptions, Samples};
use crate::serve::call::Service;

/// Timeout for a backup's calls to placement.
const CALL_TIME_MAX: Duration = Duration::from_secs(10);

/// Maximum size of a request, which may list the positions of all regions.
const REQUEST_BYTES_MAX: usize = 64 << 20;

/// Starts the backup schedule and the archive's coordinator.
/// Returns the operator services together with the client services.
pub(super) fn routes(
    services: &Services,
    context: &StoreContext,
    hooks: &StoreHooks,
    settings: &Settings,
    addr: SocketAddr,
    credentials: &Credentials,
    memory: u64,
) -> Result<Routes, Failure> {
    let options = ActivityOptions {
        slow_log_ms: settings.slow_log_ms,
        otlp_endpoint: settings.otlp_endpoint.clone(),
        trace_one_in: settings.trace_one_in,
    };
    let activity = services
        .calls()
        .record_in(Activity::new(&options, context.store)?);
    let feed = Feed {
        context: context.clone(),
        watchers: Arc::clone(&hooks.watchers),
    };
    let routes = services
        .routes()
        .add_service(ActivityServer::new(Samples::new(activity, context.clone())))
        .add_service(RebuildServer::new(RebuildService(context.clone())))
        .add_service(ChangesServer::new(feed));
    let link = || {
        Link::new_with(
            &super::placement_addresses(settings),
            CALL_TIME_MAX,
            credentials.clone(),
        )
    };
    let backups = Backups::new(
        services.backup.clone(),
        services.archive.clone(),
        context.clone(),
        Cluster::new(link()),
        memory,
    );
    context.platform.spawn(
        "backup schedule",
        Box::pin(backups.clone().follow_schedule()),
    );
    let exports = Exports::new(
        services.backup.clone(),
        context.clone(),
        Cluster::new(link()),
    );
    let archive = coordinator::run(context.clone(), Cluster::new(link()));
    context.platform.spawn("archive", Box::pin(archive));
    let (cloned, context) = (services.backup.clone(), context.clone());
    let parent = Parent {
        data_dir: settings.data_dir.clone(),
        addr,
        advertised: settings.advertised(addr),
        resp_addr: settings.resp_addr,
        security: settings.security(),
        backup_key_file: Keys::file(),
        memory,
        seed: Box::new(move |request, path, _| cloning::seed(&cloned, &context, request, path)),
    };
    Ok(routes
        .add_service(BackupServer::new(backups).max_decoding_message_size(REQUEST_BYTES_MAX))
        .add_service(ExportServer::new(exports).max_decoding_message_size(REQUEST_BYTES_MAX))
        .add_service(Clones::server(parent)))
}
