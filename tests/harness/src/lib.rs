//! Test clusters of real processes that can be started, killed and restarted, and are always
//! cleaned up.
//!
//! Every role runs the same binary, with the hidden subcommand that the playground also uses. Ports
//! come from below the kernel's ephemeral range, so that a killed process finds its port free when
//! it restarts. Data is stored in a temporary directory. A [`Site`] gives a process a different
//! network namespace, disk or clock.

pub mod abandon;
pub mod bench;
pub mod chaos;
mod console;
pub mod cost;
pub mod draw;
pub mod exact;
mod exit;
mod fake_clock;
pub mod fixtures;
mod group;
pub mod health;
mod hold;
pub mod http;
pub mod layout;
pub mod load;
pub mod manifests;
pub mod minio;
pub mod network;
mod open_files;
pub mod operator;
pub mod packages;
mod pause;
mod placements;
mod ports;
pub mod records;
pub mod relocation;
pub mod resp;
pub mod rot;
pub mod scenario;
mod site;
mod skip;
pub mod tally;
mod tmpfs;
mod tool;
mod usage;

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tinykv_client::Credentials;

pub use console::shows_started_cluster;
pub use fake_clock::FakeClock;
pub use group::ControlGroup;
pub use pause::pause_between_polls;
pub use placements::Placements;
pub use ports::free_ports;
pub use site::{Output, Site};
pub use skip::skip;
pub use tmpfs::Tmpfs;
pub use usage::Usage;

/// Identifies a process of a cluster by its role and its zero-based index within that role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Node {
    /// A placement member.
    Placement(usize),
    /// A store.
    Store(usize),
}

/// A cluster of processes. Dropping it kills the running processes and removes their data.
#[derive(Debug)]
pub struct Cluster {
    binary: PathBuf,
    dir: tempfile::TempDir,
    placements: Vec<Process>,
    stores: Vec<Process>,
    /// The Redis protocol address of each store.
    resp: Vec<String>,
    /// The identity of the harness's own calls.
    credentials: Credentials,
}

#[derive(Debug)]
struct Process {
    name: String,
    address: String,
    arguments: Vec<String>,
    data_dir: PathBuf,
    site: Site,
    /// The program to run at the next start.
    program: PathBuf,
    child: Option<Child>,
    /// The length of the log at the last start.
    log_offset: usize,
}

/// The addresses and environment of a process that has yet to start.
#[derive(Clone, Debug, Default)]
pub struct ProcessConfig {
    /// The address, as `IP:PORT` or `NAME:PORT`. With a name, the process listens on all interfaces.
    pub address: String,
    /// A store's Redis protocol address; `None` disables the protocol.
    pub resp: Option<String>,
    /// The environment to run in.
    pub site: Site,
}

impl Cluster {
    /// Configures a cluster that uses `binary` for every role. [`Cluster::start`] starts its
    /// processes.
    ///
    /// # Errors
    /// The temporary directory cannot be created, or there are too few free ports.
    pub fn new(binary: &Path, placements: usize, stores: usize) -> io::Result<Cluster> {
        let mut ports = free_ports(placements + 2 * stores)?.into_iter();
        let mut address = || {
            let port = ports.next().expect("as many as were asked for");
            format!("127.0.0.1:{port}")
        };
        let mut planned = |resp: bool| ProcessConfig {
            address: address(),
            resp: resp.then(&mut address),
            site: Site::default(),
        };
        let placements: Vec<ProcessConfig> = (0..placements).map(|_| planned(false)).collect();
        let stores = (0..stores).map(|_| planned(true)).collect();
        Cluster::at(binary, &std::env::temp_dir(), placements, stores)
    }

    /// Configures a cluster with explicit addresses and sites. Logs and data are stored in a new
    /// directory under `base`, unless a site overrides their location.
    ///
    /// # Errors
    /// The directory cannot be created.
    pub fn at(
        binary: &Path,
        base: &Path,
        placements: Vec<ProcessConfig>,
        stores: Vec<ProcessConfig>,
    ) -> io::Result<Cluster> {
        let dir = tempfile::Builder::new()
            .prefix("tinykv-cluster-")
            .tempdir_in(base)?;
        let members: Vec<&str> = placements.iter().map(|p| p.address.as_str()).collect();
        let named = members.iter().enumerate();
        let initial_cluster: Vec<String> = named
            .map(|(number, address)| format!("placement-{}=http://{address}", number + 1))
            .collect();
        let (initial_cluster, members) = (initial_cluster.join(","), members.join(","));
        let process = |role: &str, number: usize, planned: ProcessConfig, more: [&str; 2]| {
            let name = format!("{role}-{}", number + 1);
            let beside = || dir.path().join(&name);
            let data_dir = planned.site.data_dir.clone().unwrap_or_else(beside);
            let role_name = format!("role-{role}");
            let fixed = [
                &role_name,
                "--addr",
                &listen_address(&planned.address),
                "--data-dir",
                &data_dir.to_string_lossy(),
            ];
            let mut arguments: Vec<String> =
                fixed.into_iter().chain(more).map(str::to_owned).collect();
            if listen_address(&planned.address) != planned.address {
                arguments.extend(["--advertise-addr".to_owned(), planned.address.clone()]);
            }
            if role == "placement" {
                arguments.extend(["--name".to_owned(), name.clone()]);
            }
            if let Some(resp) = planned.resp {
                arguments.extend(["--resp-addr".to_owned(), listen_address(&resp)]);
            }
            Process {
                name,
                address: planned.address,
                arguments,
                data_dir,
                site: planned.site,
                program: binary.to_owned(),
                child: None,
                log_offset: 0,
            }
        };
        let resp = stores
            .iter()
            .filter_map(|store| store.resp.clone())
            .collect();
        let placements = placements
            .into_iter()
            .enumerate()
            .map(|(n, p)| process("placement", n, p, ["--initial-cluster", &initial_cluster]))
            .collect();
        let stores = stores
            .into_iter()
            .enumerate()
            .map(|(n, p)| process("store", n, p, ["--placement", &members]))
            .collect();
        Ok(Cluster {
            binary: binary.to_owned(),
            dir,
            placements,
            stores,
            resp,
            credentials: Credentials::default(),
        })
    }

    /// Returns the addresses of the placement members.
    pub fn placements(&self) -> Placements {
        let addresses = Vec::from_iter(self.placements.iter().map(|it| it.address.clone()));
        Placements::new(&addresses).with_credentials(self.credentials.clone())
    }

    /// Sets the credentials that [`Cluster::placements`] returns.
    pub fn set_credentials(&mut self, credentials: Credentials) {
        self.credentials = credentials;
    }

    /// Returns the addresses of the stores.
    pub fn stores(&self) -> Vec<String> {
        self.stores
            .iter()
            .map(|process| process.address.clone())
            .collect()
    }

    /// Returns the Redis protocol addresses of the stores, in store order.
    pub fn resp(&self) -> &[String] {
        &self.resp
    }

    /// Returns the binary that the cluster was created with.
    pub fn binary(&self) -> &Path {
        &self.binary
    }

    /// Adds arguments to every store, effective at its next start.
    pub fn with_store_arguments(mut self, arguments: &[&str]) -> Cluster {
        for store in &mut self.stores {
            let more = arguments.iter().map(|argument| (*argument).to_owned());
            store.arguments.extend(more);
        }
        self
    }

    /// Adds arguments to one process, effective at its next start.
    pub fn add_arguments(&mut self, node: Node, arguments: &[&str]) {
        self.process(node)
            .arguments
            .extend(arguments.iter().map(|it| (*it).to_owned()));
    }

    /// Removes a flag and its value from one process, effective at its next start.
    pub fn remove_flag(&mut self, node: Node, flag: &str) {
        let arguments = &mut self.process(node).arguments;
        if let Some(at) = arguments.iter().position(|it| it == flag) {
            arguments.drain(at..=at + 1);
        }
    }

    /// Returns all processes, placement members first.
    pub fn nodes(&self) -> Vec<Node> {
        let placements = (0..self.placements.len()).map(Node::Placement);
        placements
            .chain((0..self.stores.len()).map(Node::Store))
            .collect()
    }

    /// Starts every process that is not running.
    ///
    /// # Errors
    /// A process cannot be spawned.
    pub fn start_all(&mut self) -> io::Result<()> {
        self.nodes()
            .into_iter()
            .try_for_each(|node| self.start(node))
    }

    /// Starts a process unless it is already running. Does not wait for it to become ready.
    ///
    /// # Errors
    /// The process cannot be spawned.
    pub fn start(&mut self, node: Node) -> io::Result<()> {
        let log = self.log(node);
        let process = self.process(node);
        if process.child.is_some() {
            return Ok(());
        }
        let (output, errors) = process.site.output.open(&log)?;
        process.log_offset = std::fs::metadata(&log).map_or(0, |it| it.len() as usize);
        let mut command = Command::new(&process.program);
        command
            .args(&process.arguments)
            // Not flags, which older releases would refuse.
            .env("TINYKV_FOUNDING_DELAY_MS", "0")
            .env("TINYKV_INSECURE", process.site.namespace.is_some().to_string())
            .stdin(Stdio::null())
            .stdout(output)
            .stderr(errors);
        process.site.prepare(&mut command)?;
        process.child = Some(command.spawn()?);
        Ok(())
    }

    /// Kills a process with SIGKILL and waits for it to exit. Does nothing if it is not running.
    ///
    /// # Errors
    /// Killing or waiting for the process fails.
    pub fn kill(&mut self, node: Node) -> io::Result<()> {
        if let Some(mut child) = self.process(node).child.take() {
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }

    /// Sends SIGKILL to all processes and then waits for them to exit.
    ///
    /// # Errors
    /// Killing or waiting for a process fails.
    pub fn kill_all(&mut self) -> io::Result<()> {
        let mut children: Vec<Child> = self
            .placements
            .iter_mut()
            .chain(&mut self.stores)
            .filter_map(|process| process.child.take())
            .collect();
        children.iter_mut().try_for_each(Child::kill)?;
        children
            .iter_mut()
            .try_for_each(|child| child.wait().map(|_| ()))
    }

    /// Returns the site of a process. Changes take effect at its next start, except that its data
    /// directory never changes.
    pub fn site(&mut self, node: Node) -> &mut Site {
        &mut self.process(node).site
    }

    /// Sets the program that a process runs at its next start.
    pub fn set_program(&mut self, node: Node, program: &Path) {
        self.process(node).program = program.to_owned();
    }

    /// Returns the program that a process is configured to run.
    pub fn program(&self, node: Node) -> &Path {
        &self.process_ref(node).program
    }

    /// Returns the address that a process listens on.
    pub fn address(&self, node: Node) -> &str {
        &self.process_ref(node).address
    }

    /// Returns the process id, or `None` if the process is not running.
    pub fn process_id(&self, node: Node) -> Option<u32> {
        self.process_ref(node).child.as_ref().map(Child::id)
    }

    /// Returns the data directory of a process.
    pub fn data_dir(&self, node: Node) -> &Path {
        &self.process_ref(node).data_dir
    }

    /// Returns the directory that holds the logs.
    pub fn log_dir(&self) -> &Path {
        self.dir.path()
    }

    /// Sends a signal to a running process.
    ///
    /// # Errors
    /// The process is not running, or the signal cannot be sent.
    pub fn signal(&mut self, node: Node, signal: Signal) -> io::Result<()> {
        let child = self.process(node).child.as_ref();
        let id = child
            .ok_or_else(|| io::Error::other("the process does not run"))?
            .id();
        // The child has not been reaped, so its id cannot refer to another process.
        Ok(kill(Pid::from_raw(id.cast_signed()), signal)?)
    }

    /// Returns the exit status of a process if it has exited on its own, and marks it as not
    /// running.
    ///
    /// # Errors
    /// The status cannot be queried.
    pub fn poll_exit(&mut self, node: Node) -> io::Result<Option<ExitStatus>> {
        let process = self.process(node);
        let Some(child) = &mut process.child else {
            return Ok(None);
        };
        let status = child.try_wait()?;
        if status.is_some() {
            process.child = None;
        }
        Ok(status)
    }

    /// Waits until a process exits on its own, marks it as not running, and returns its exit
    /// status.
    ///
    /// # Errors
    /// The process is not running, or waiting for it fails.
    pub async fn wait_for_exit(&mut self, node: Node) -> io::Result<ExitStatus> {
        let running = self.process(node).child.as_mut();
        let child = running.ok_or_else(|| io::Error::other("the process does not run"))?;
        let status = exit::wait_for_exit(child).await?;
        self.process(node).child = None;
        Ok(status)
    }

    /// Returns the last `lines` lines of a process's log, for error messages.
    pub fn log_tail(&self, node: Node, lines: usize) -> String {
        let text = std::fs::read_to_string(self.log(node)).unwrap_or_default();
        let all: Vec<&str> = text.lines().collect();
        all[all.len().saturating_sub(lines)..].join("\n")
    }

    /// Returns the line that gives the reason for a process's exit since its last start. Other threads may
    /// log after it, until the process has ended.
    pub fn exit_reason(&self, node: Node) -> Option<String> {
        let log = std::fs::read_to_string(self.log(node)).ok()?;
        let log = log.get(self.process_ref(node).log_offset..)?;
        // A fatal failure is logged. A failed start is printed after the program's name.
        let is_reason = |line: &&str| line.contains(" exit_code=") || line.starts_with("tinykv-");
        log.lines().rfind(is_reason).map(str::to_owned)
    }

    /// Returns the tails of all logs, for error messages.
    pub fn logs(&self) -> String {
        self.nodes()
            .into_iter()
            .map(|node| format!("--- {node:?}\n{}\n", self.log_tail(node, 60)))
            .collect()
    }

    fn log(&self, node: Node) -> PathBuf {
        let process = self.process_ref(node);
        let beside = self.dir.path().join(format!("{}.log", process.name));
        process.site.output.file(beside)
    }

    fn process_ref(&self, node: Node) -> &Process {
        match node {
            Node::Placement(number) => &self.placements[number],
            Node::Store(number) => &self.stores[number],
        }
    }

    fn process(&mut self, node: Node) -> &mut Process {
        match node {
            Node::Placement(number) => &mut self.placements[number],
            Node::Store(number) => &mut self.stores[number],
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // `drop` cannot report an error. The kernel kills any remaining process when its parent
        // thread exits.
        let _ = self.kill_all();
    }
}

/// Returns the address to listen on in order to be reached at `address`.
fn listen_address(address: &str) -> String {
    match address.rsplit_once(':') {
        Some((_, port)) if address.parse::<SocketAddr>().is_err() => format!("0.0.0.0:{port}"),
        _ => address.to_owned(),
    }
}
