//! The command line of a clone's process.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::Stdio;

use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::Signal;
use tinykv_env::OsEnv;
use tinykv_proto::backup::ManageRequest;
use tokio::process::{Child, Command};

use super::Parent;
use crate::failure::Failure;
use crate::identity::{read_checked, write_checked};
use crate::memory::BUDGET_MIN;

const FLAGS: &str = "FLAGS";

/// The flags that a clone keeps across restarts.
#[derive(Debug, Default)]
pub(super) struct Flags(BTreeMap<String, String>);

impl Flags {
    /// Chooses a clone's addresses. Also returns listeners that keep the chosen ports reserved.
    pub(super) fn choose(
        parent: &Parent,
        request: &ManageRequest,
    ) -> Result<(Flags, Vec<TcpListener>), Failure> {
        let grpc = bind_at_offset(parent.addr, request.port_offset)?;
        let resp = parent
            .resp_addr
            .map(|it| bind_at_offset(it, request.port_offset))
            .transpose()?;
        let (host, _) = parent.advertised.rsplit_once(':').unwrap_or_default();
        let flags = [
            ("addr", grpc.0.to_string()),
            ("advertise-addr", format!("{host}:{}", grpc.0.port())),
            (
                "resp-addr",
                resp.as_ref().map(|it| it.0.to_string()).unwrap_or_default(),
            ),
            ("placement", request.placement.clone()),
        ];
        let given = flags.into_iter().filter(|(_, value)| !value.is_empty());
        let flags = Flags(
            given
                .map(|(name, value)| (name.to_owned(), value))
                .collect(),
        );
        Ok((
            flags,
            resp.into_iter().chain([grpc]).map(|it| it.1).collect(),
        ))
    }

    pub(super) fn load(dir: &Path) -> Result<Flags, Failure> {
        let text = read_checked(OsEnv::shared().as_ref(), dir, FLAGS)?.unwrap_or_default();
        let unfinished = |_| {
            Failure::storage(format!(
                "{} is an incomplete clone: remove it with `clone delete`",
                dir.display()
            ))
        };
        serde_json::from_str(&text).map(Flags).map_err(unfinished)
    }

    pub(super) fn save(&self, dir: &Path) -> Result<(), Failure> {
        let text = serde_json::to_string_pretty(&self.0).map_err(Failure::other)?;
        write_checked(OsEnv::shared().as_ref(), dir, FLAGS, &text).map_err(Failure::storage)
    }

    pub(super) fn get(&self, name: &str) -> String {
        self.0.get(name).cloned().unwrap_or_default()
    }
}

/// Starts this program as a clone's process. The child is killed when the calling thread exits, so
/// the caller must run on one of the runtime's worker threads.
pub(super) fn start(parent: &Parent, dir: &Path) -> Result<Child, Failure> {
    let flags = Flags::load(dir)?;
    let log = File::options()
        .create(true)
        .append(true)
        .open(dir.join("log"))
        .map_err(Failure::storage)?;
    let mut own = std::env::args_os();
    // An upgrade may have replaced the executable on disk.
    let mut command = Command::new("/proc/self/exe");
    command
        .arg0(own.next().unwrap_or_default())
        .args(
            own.next()
                .filter(|it| it == "role-store" || it == "role-placement"),
        )
        .args(
            flags
                .0
                .iter()
                .map(|(name, value)| format!("--{name}={value}")),
        )
        .args(parent.security.flags())
        .arg(format!("--memory={}", BUDGET_MIN.max(parent.memory / 4)))
        .arg("--data-dir")
        .arg(dir.join("data"))
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(log);
    for (name, _) in std::env::vars_os() {
        if name
            .to_str()
            .is_some_and(|it| it.starts_with("TINYKV_") && !it.starts_with("TINYKV_BACKUP_"))
        {
            command.env_remove(name);
        }
    }
    if let Some(path) = &parent.backup_key_file {
        command.env("TINYKV_BACKUP_KEY_FILE", path);
    }
    // SAFETY: prctl is async-signal-safe and touches nothing of the parent.
    unsafe {
        command.pre_exec(|| set_pdeathsig(Signal::SIGKILL).map_err(io::Error::from));
    }
    command
        .spawn()
        .map_err(|error| Failure::other(format!("cannot start the clone's process: {error}")))
}

/// Removes a clone's directory. `FLAGS` is removed first, so a partly removed clone cannot start.
pub(super) fn remove(dir: &Path) -> io::Result<()> {
    let results = [fs::remove_file(dir.join(FLAGS)), fs::remove_dir_all(dir)];
    let mut errors = results.into_iter().filter_map(Result::err);
    errors
        .find(|error| error.kind() != io::ErrorKind::NotFound)
        .map_or(Ok(()), Err)
}

fn bind_at_offset(address: SocketAddr, offset: u32) -> Result<(SocketAddr, TcpListener), Failure> {
    let port = if offset == 0 {
        0
    } else {
        offset.saturating_add(address.port().into())
    };
    let bound = u16::try_from(port)
        .map_err(io::Error::other)
        .and_then(|port| TcpListener::bind((address.ip(), port)));
    bound
        .and_then(|listener| Ok((listener.local_addr()?, listener)))
        .map_err(|error| {
            Failure::configuration(format!(
                "cannot listen on port {port} ({error}): give another --port-offset"
            ))
        })
}
