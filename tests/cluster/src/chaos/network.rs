//! A private network for the run: a namespace for the clients, one for each process, and a bridge.
//!
//! The host's network is unaffected. Names include the run's process id, so that a later run can
//! distinguish leftovers from a run in progress.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use super::filter::Filter;
use super::tool::run;

/// The name prefix shared by all runs.
const PREFIX: &str = "tinykv-chaos-";

/// The directory in which `ip` keeps its namespace files.
const NAMESPACES: &str = "/run/netns";

/// The node index of the clients, whose namespace holds the bridge.
pub(super) const CLIENTS: usize = 253;

/// Returns the name prefix of this run.
pub(super) fn prefix() -> String {
    format!("{PREFIX}{}-", std::process::id())
}

/// Returns the process id of the run that created `name`, or `None` if no run did.
pub(super) fn owner(name: &str) -> Option<u32> {
    let (owner, _) = name.strip_prefix(PREFIX)?.split_once('-')?;
    owner.parse().ok()
}

/// Returns whether a process with this id exists.
pub(super) fn is_alive(id: u32) -> bool {
    Path::new("/proc").join(id.to_string()).exists()
}

/// Removes the namespaces of runs that were killed.
pub(super) fn remove_leftovers() {
    for entry in std::fs::read_dir(NAMESPACES)
        .into_iter()
        .flatten()
        .flatten()
    {
        let name = entry.file_name().to_string_lossy().into_owned();
        if owner(&name).is_some_and(|owner| !is_alive(owner)) {
            println!("removing the namespace {name} of a run that was killed");
            // If this fails, the next run retries.
            let _ = run("ip", &["netns", "del", &name]);
        }
    }
}

/// The run's network. Dropping it removes its namespaces.
#[derive(Debug)]
pub(super) struct Network {
    filter: Filter,
    /// The prefix of the namespace names.
    name: String,
    /// Number of process namespaces.
    nodes: usize,
    /// The directed links that are cut, as `(from, to)` pairs.
    cut: Vec<(usize, usize)>,
}

impl Network {
    /// Creates a network for `nodes` processes. The calling thread enters the clients' namespace,
    /// which the threads that it later spawns inherit.
    pub(super) fn new(nodes: usize, filter: Filter) -> Result<Network, String> {
        let mut network = Network {
            filter,
            name: prefix(),
            nodes: 0,
            cut: Vec::new(),
        };
        let hub = network.hub();
        run("ip", &["netns", "add", &hub])?;
        run("ip", &["-n", &hub, "link", "set", "lo", "up"])?;
        run(
            "ip",
            &["-n", &hub, "link", "add", "bridge", "type", "bridge"],
        )?;
        run(
            "ip",
            &[
                "-n",
                &hub,
                "addr",
                "add",
                &format!("{}/24", Network::ip(CLIENTS)),
                "dev",
                "bridge",
            ],
        )?;
        run("ip", &["-n", &hub, "link", "set", "bridge", "up"])?;
        for node in 0..nodes {
            network.add(node)?;
        }
        network.enter()?;
        Ok(network)
    }

    fn add(&mut self, node: usize) -> Result<(), String> {
        let (hub, name, link) = (self.hub(), self.namespace(node), format!("v{node}"));
        run("ip", &["netns", "add", &name])?;
        self.nodes = node + 1;
        let ends = ["type", "veth", "peer", "name", "eth0", "netns", &name];
        run(
            "ip",
            &[&["-n", &hub, "link", "add", &link], &ends[..]].concat(),
        )?;
        run(
            "ip",
            &["-n", &hub, "link", "set", &link, "master", "bridge", "up"],
        )?;
        run("ip", &["-n", &name, "link", "set", "lo", "up"])?;
        let address = format!("{}/24", Network::ip(node));
        run("ip", &["-n", &name, "addr", "add", &address, "dev", "eth0"])?;
        run("ip", &["-n", &name, "link", "set", "eth0", "up"])?;
        self.filter.prepare(&name)
    }

    /// Moves the calling thread into the clients' namespace.
    fn enter(&self) -> Result<(), String> {
        let path = Path::new(NAMESPACES).join(self.hub());
        let file = File::open(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        // SAFETY: the descriptor is open, and only this thread's network namespace changes.
        match unsafe { libc::setns(file.as_raw_fd(), libc::CLONE_NEWNET) } {
            0 => Ok(()),
            _ => Err(std::io::Error::last_os_error().to_string()),
        }
    }

    /// Returns the IP address of a node.
    pub(super) fn ip(node: usize) -> String {
        format!("10.77.0.{}", node + 1)
    }

    /// Returns the path of a node's namespace file.
    pub(super) fn namespace_file(&self, node: usize) -> PathBuf {
        Path::new(NAMESPACES).join(self.namespace(node))
    }

    /// Cuts directed links: packets from the first node of each pair to the second are dropped.
    pub(super) fn cut(&mut self, links: &[(usize, usize)]) -> Result<(), String> {
        for node in 0..self.nodes {
            let from: Vec<String> = links
                .iter()
                .filter(|(_, to)| *to == node)
                .map(|(from, _)| Network::ip(*from))
                .collect();
            if !from.is_empty() {
                self.filter.drop_from(&self.namespace(node), &from)?;
            }
        }
        self.cut.extend_from_slice(links);
        Ok(())
    }

    /// Restores all links and returns the number of packets that were dropped.
    pub(super) fn heal(&mut self) -> Result<u64, String> {
        let mut dropped = 0;
        let cut = std::mem::take(&mut self.cut);
        for node in 0..self.nodes {
            if cut.iter().any(|(_, to)| *to == node) {
                dropped += self.filter.clear(&self.namespace(node))?;
            }
        }
        Ok(dropped)
    }

    fn hub(&self) -> String {
        format!("{}hub", self.name)
    }

    fn namespace(&self, node: usize) -> String {
        format!("{}{node}", self.name)
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for node in 0..self.nodes {
            // If this fails, the next run removes the namespace.
            let _ = run("ip", &["netns", "del", &self.namespace(node)]);
        }
        let _ = run("ip", &["netns", "del", &self.hub()]);
    }
}
