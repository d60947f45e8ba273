//! Plans a playground's processes: their names, addresses, directories and command lines.

use std::path::{Path, PathBuf};

use super::PlaygroundArgs;
use super::ports::Ports;

/// The first placement member's port. Further members use consecutive ports.
const PLACEMENT_PORT: u16 = 2379;
/// The first store's port. Further stores use consecutive ports.
const STORE_PORT: u16 = 20160;
/// The first store's Redis port. Further stores use consecutive ports.
const RESP_PORT: u16 = 6380;
/// The first store's discovery port. Further stores use consecutive ports.
const DISCOVERY_PORT: u16 = 7340;
/// Maximum number of processes per role, which keeps the roles' port ranges from overlapping.
const PROCESSES_MAX: u16 = 64;

/// The role of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Placement,
    Store,
}

impl Role {
    /// Returns the hidden subcommand that runs this binary in the role.
    pub(crate) fn subcommand(self) -> &'static str {
        match self {
            Role::Placement => "role-placement",
            Role::Store => "role-store",
        }
    }
}

/// The configuration of a process to be started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ProcessConfig {
    pub(crate) role: Role,
    /// The display name, such as `placement-1` or `store-2`. Also the name of its directory.
    pub(crate) name: String,
    /// The listen address.
    pub(crate) address: String,
    /// A store's listen address for the Redis protocol.
    pub(crate) resp_address: Option<String>,
    /// A store's listen address for the discovery by Redis clients.
    pub(crate) discovery_address: Option<String>,
    pub(crate) data_dir: PathBuf,
    pub(crate) log: PathBuf,
    /// The command-line arguments, without the program name.
    pub(crate) arguments: Vec<String>,
}

/// Plans all processes of a playground, placement members first.
///
/// # Errors
/// Returns a user-facing message if a process count is out of range, or if there is no port.
pub(super) fn plan(
    args: &PlaygroundArgs,
    dir: &Path,
    ports: &mut Ports,
) -> Result<Vec<ProcessConfig>, String> {
    check(args)?;
    let members = (0..args.placements)
        .map(|number| {
            Ok(format!(
                "127.0.0.1:{}",
                ports.next(PLACEMENT_PORT + number)?
            ))
        })
        .collect::<Result<Vec<String>, String>>()?;
    let initial_cluster: Vec<String> = (1..)
        .zip(&members)
        .map(|(number, address)| format!("placement-{number}=http://{address}"))
        .collect();
    let mut planned = Vec::new();
    for (number, address) in (0..).zip(&members) {
        let mut process = process_config(Role::Placement, number, address.clone(), dir);
        process
            .arguments
            .extend(["--name".to_owned(), process.name.clone()]);
        process
            .arguments
            .extend(["--initial-cluster".to_owned(), initial_cluster.join(",")]);
        process.arguments.push("--founding-delay-ms=0".to_owned());
        planned.push(process);
    }
    for number in 0..args.stores {
        let address = format!("127.0.0.1:{}", ports.next(STORE_PORT + number)?);
        let mut process = process_config(Role::Store, number, address, dir);
        process
            .arguments
            .extend(["--placement".to_owned(), members.join(",")]);
        let resp_address = format!("127.0.0.1:{}", ports.next(RESP_PORT + number)?);
        process
            .arguments
            .extend(["--resp-addr".to_owned(), resp_address.clone()]);
        // A flag would override the user's own setting.
        if std::env::var_os("TINYKV_RESP_FLUSH").is_none() {
            process.arguments.push("--resp-flush=on".to_owned());
        }
        process.resp_address = Some(resp_address);
        let discovery_port = ports.next(DISCOVERY_PORT + number)?;
        process
            .arguments
            .push(format!("--resp-discovery-port={discovery_port}"));
        process.discovery_address = Some(format!("127.0.0.1:{discovery_port}"));
        planned.push(process);
    }
    Ok(planned)
}

fn check(args: &PlaygroundArgs) -> Result<(), String> {
    if !matches!(args.placements, 1 | 3) {
        return Err(format!(
            "--placements {}: a placement group has 1 or 3 members",
            args.placements
        ));
    }
    if !(1..=PROCESSES_MAX).contains(&args.stores) {
        return Err(format!(
            "--stores {}: give 1 to {PROCESSES_MAX}",
            args.stores
        ));
    }
    if args.port_offset > u16::MAX - STORE_PORT - PROCESSES_MAX {
        return Err(format!(
            "--port-offset {}: at most {}, ports end at 65535",
            args.port_offset,
            u16::MAX - STORE_PORT - PROCESSES_MAX
        ));
    }
    Ok(())
}

pub(super) fn process_config(
    role: Role,
    number: u16,
    address: String,
    dir: &Path,
) -> ProcessConfig {
    let name = match role {
        Role::Placement => format!("placement-{}", number + 1),
        Role::Store => format!("store-{}", number + 1),
    };
    let data_dir = dir.join(&name);
    let arguments = [
        role.subcommand(),
        "--addr",
        &address,
        "--data-dir",
        &data_dir.to_string_lossy(),
    ]
    .map(str::to_owned)
    .to_vec();
    ProcessConfig {
        role,
        log: dir.join(format!("{name}.log")),
        name,
        address,
        resp_address: None,
        discovery_address: None,
        data_dir,
        arguments,
    }
}

#[cfg(test)]
mod tests {
    use super::{Ports, ProcessConfig, Role};
    use crate::playground::PlaygroundArgs;
    use std::path::Path;

    fn args(stores: u16, placements: u16, port_offset: u16) -> PlaygroundArgs {
        PlaygroundArgs {
            tls: false,
            stores,
            placements,
            port_offset,
            tag: None,
            data_dir: None,
            free_ports: false,
            stdin_commands: false,
        }
    }

    fn plan(args: &PlaygroundArgs, dir: &Path) -> Result<Vec<ProcessConfig>, String> {
        super::plan(args, dir, &mut Ports::Fixed(args.port_offset))
    }

    #[test]
    fn the_default_layout_uses_the_default_ports() {
        let planned = plan(&args(3, 1, 0), Path::new("/d")).expect("a good plan");
        let addresses: Vec<_> = planned
            .iter()
            .map(|p| (p.name.as_str(), p.address.as_str()))
            .collect();
        assert_eq!(
            addresses,
            [
                ("placement-1", "127.0.0.1:2379"),
                ("store-1", "127.0.0.1:20160"),
                ("store-2", "127.0.0.1:20161"),
                ("store-3", "127.0.0.1:20162"),
            ]
        );
        assert_eq!(planned[1].role, Role::Store);
        assert_eq!(
            planned[1].arguments,
            [
                "role-store",
                "--addr",
                "127.0.0.1:20160",
                "--data-dir",
                "/d/store-1",
                "--placement",
                "127.0.0.1:2379",
                "--resp-addr",
                "127.0.0.1:6380",
                "--resp-flush=on",
                "--resp-discovery-port=7340"
            ]
        );
    }

    #[test]
    fn the_offset_moves_every_port_and_members_know_each_other() {
        let planned = plan(&args(1, 3, 100), Path::new("/d")).expect("a good plan");
        assert_eq!(planned[2].address, "127.0.0.1:2481");
        assert_eq!(planned[3].resp_address.as_deref(), Some("127.0.0.1:6480"));
        assert!(
            planned[2].arguments.contains(
                &"placement-1=http://127.0.0.1:2479,placement-2=http://127.0.0.1:2480,\
              placement-3=http://127.0.0.1:2481"
                    .to_owned()
            )
        );
    }

    #[test]
    fn invalid_numbers_are_refused_with_the_flag_name() {
        let refused = |args| plan(&args, Path::new("/d")).expect_err("refused");
        assert_eq!(
            refused(args(3, 2, 0)),
            "--placements 2: a placement group has 1 or 3 members"
        );
        assert_eq!(refused(args(0, 1, 0)), "--stores 0: give 1 to 64");
        assert!(refused(args(3, 1, 60_000)).starts_with("--port-offset 60000: at most"));
    }
}
