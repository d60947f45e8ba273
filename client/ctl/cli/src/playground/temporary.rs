//! A single-store playground that lasts for one task.

use std::net::TcpListener;

use tinykv_client::placement::Link;
use tinykv_console::failure::Failure;
use tinykv_console::signals::Signals;
use tinykv_process::memory::{BUDGET_MIN, system_budget};

use super::certificates::Certificates;
use super::layout::{self, Role};
use super::{Process, ReportFormat, STATUS_TIMEOUT, first_exit, stop, wait_until_ready};

/// Calls `work` with a link to a new temporary cluster. Other users of the machine cannot access
/// its services or its files.
///
/// The cluster's time is `clock_lag_ms` behind the wall clock, which delays the expiry of its keys.
pub(crate) async fn with_temporary_cluster<T>(
    clock_lag_ms: u64,
    work: impl AsyncFnOnce(Link) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let failed = |error: std::io::Error| {
        Failure::Refused(format!("cannot start a temporary cluster: {error}"))
    };
    let mut signals = Signals::listen()?;
    let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
    let dir = tempfile::Builder::new()
        .prefix("tinykv-playground-")
        .permissions(private)
        .tempdir()
        .map_err(failed)?;
    let address = TcpListener::bind("127.0.0.1:0")
        .and_then(|it| it.local_addr())
        .map_err(failed)?
        .to_string();
    let mut planned = [
        (Role::Placement, &address[..]),
        (Role::Store, "127.0.0.1:0"),
    ]
    .map(|(role, address)| layout::process_config(role, 0, address.to_owned(), dir.path()));
    planned[0]
        .arguments
        .push(format!("--clock-lag-ms={clock_lag_ms}"));
    planned[1].arguments.push(format!("--placement={address}"));
    let certificates = Certificates::issue_for(dir.path(), &mut planned)?;
    let memory = BUDGET_MIN.max(system_budget() / 4);
    let started = planned
        .into_iter()
        .map(|planned| Process::start(planned, memory, super::process::Inherited::BackupAccess));
    let mut processes = started
        .collect::<Result<Vec<_>, _>>()
        .map_err(Failure::Refused)?;
    let link = Link::new_with(&[address], 10 * STATUS_TIMEOUT, certificates.process);
    let outcome = tokio::select! {
        outcome = Box::pin(async { wait_until_ready(&link, 1).await?; work(link).await }) => outcome,
        ended = first_exit(&mut processes) => Err(ended),
        () = signals.next() => Err(Failure::Refused("interrupted".to_owned())),
    };
    stop(ReportFormat::Json, &mut processes).await;
    outcome
}
