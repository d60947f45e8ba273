//! Process settings, read from the command line, the environment and the configuration file.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;
use tinykv_process::failure::Failure;
use tinykv_process::reachable::{is_unspecified, reachable_address};
use tinykv_process::settings::{CommonArgs, Switch};
use tinykv_raft::PeerId;

use crate::state::FIRST_ID;

/// The default port.
pub const PORT: u16 = 2379;

/// The default member name.
pub(crate) const NAME: &str = "placement-1";

/// The default of `--founding-delay-ms`. A store calls placement every second.
const FOUNDING_DELAY_MS: u32 = 3_000;

/// The longest member list whose subsets are searched for the founders. No group is that large.
const SEARCHED_MAX: usize = 12;

/// A member of TinyKV's placement driver. It tracks all stores and regions, allocates ids and
/// timestamps, and keeps every region at its replica count.
#[derive(Parser, Clone, Debug)]
#[command(name = "tinykv-placement")]
pub struct Args {
    #[command(flatten)]
    pub(crate) common: CommonArgs,

    /// Name of this member in --initial-cluster
    #[arg(long, value_name = "NAME", default_value = NAME)]
    pub(crate) name: String,

    /// Address to listen on for gRPC (clients, stores and members) and HTTP
    #[arg(long, value_name = "HOST:PORT", default_value_t = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), PORT))]
    pub(crate) addr: SocketAddr,

    /// Address at which others reach this member [default: --addr, or an address of this host]
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) advertise_addr: Option<String>,

    /// Data directory of this member
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: PathBuf,

    /// The members of the placement driver, in any order. An empty member joins their group, or founds
    /// it if all are empty and have this list. A member with data needs none [default: this member alone]
    #[arg(long, value_name = "NAME=http://HOST:PORT", value_delimiter = ',')]
    pub(crate) initial_cluster: Vec<String>,

    /// Members of an existing group to join, after `tinykv-ctl member add`; replaces
    /// --initial-cluster
    #[arg(
        long,
        value_name = "HOST:PORT",
        value_delimiter = ',',
        conflicts_with = "initial_cluster"
    )]
    pub(crate) join: Vec<String>,

    /// Time for which an empty member listens for stores of an existing cluster before it founds a
    /// new one; 0 ignores them [default: 3000; 0 for placement-1 on loopback without
    /// --initial-cluster]
    #[arg(long, value_name = "MS")]
    pub(crate) founding_delay_ms: Option<u32>,

    /// Location labels of this member. It leads if it can and `tinykv-ctl rule set --cluster --leaders`
    /// names them
    #[arg(long, value_name = "KEY=VALUE,…", value_delimiter = ',', value_parser = parse_label)]
    pub(crate) labels: Vec<(String, String)>,

    /// Whether the leader serves timestamps and reads under a lease, without contacting a majority
    ///
    /// This saves a round trip. Use `on` only if no machine is ever paused together with its clock.
    #[arg(long, value_name = "on|off", value_enum, default_value_t = Switch::Off)]
    pub(crate) lease_reads: Switch,

    /// Offset added to every port
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub(crate) port_offset: u16,

    /// Time to subtract from the wall clock; for the temporary cluster of `tinykv-ctl restore --at`
    #[arg(long, value_name = "MS", default_value_t = 0, hide = true)]
    pub(crate) clock_lag_ms: u64,
}

/// A member that is known at startup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialMember {
    /// The member's id in the group. For members listed in `--initial-cluster` this is the rank by
    /// name, starting at 1, so every member computes the same ids.
    pub id: PeerId,
    /// The member's name.
    pub name: String,
    /// The advertised address, as `host:port`.
    pub address: String,
}

impl InitialMember {
    /// Returns the advertised address as a URL.
    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }
}

/// The members known at startup: the founding members, or those present when this member joined. A
/// founder whose flags no longer list the founders knows only itself, and finds the others in its state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialCluster {
    /// Sorted by id.
    members: Vec<InitialMember>,
    /// The id of this member.
    own: PeerId,
    group: u64,
    origin: Origin,
}

/// The source of an [`InitialCluster`]'s members.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Origin {
    /// They found the group, or have founded it.
    Founders,
    /// They were present when this member joined.
    Join,
    /// This member is a founder, and its flags give this other list, or none.
    ChangedList(Option<Box<InitialCluster>>),
}

impl Args {
    /// Returns the address to listen on, including the port offset.
    ///
    /// # Errors
    /// [`Failure::Configuration`] if the port plus the offset exceeds 65535.
    pub fn listen_address(&self) -> Result<SocketAddr, Failure> {
        let mut address = self.addr;
        let port = address.port().checked_add(self.port_offset);
        address.set_port(port.ok_or_else(|| {
            Failure::configuration(format!(
                "--port-offset {} takes port {} of --addr beyond 65535",
                self.port_offset,
                self.addr.port()
            ))
        })?);
        Ok(address)
    }

    /// Returns the founding members of the group. `bound` is this member's actual listen address.
    ///
    /// # Errors
    /// [`Failure::Configuration`] with one sentence that names the flag.
    pub fn initial_cluster(&self, bound: SocketAddr) -> Result<InitialCluster, Failure> {
        let own_address = self.own_address(bound)?;
        let cluster = InitialCluster::parse(&self.name, &own_address, &self.initial_cluster)?;
        if !self.initial_cluster.is_empty() || self.advertise_addr.is_some() {
            return Ok(cluster);
        }
        // The address advertised for `--addr 0.0.0.0` may change across restarts, but the group's
        // fingerprint must not.
        let listening = InitialCluster::parse(&self.name, &bound.to_string(), &[])?;
        Ok(InitialCluster {
            group: listening.group,
            ..cluster
        })
    }

    /// Returns the address that this member advertises when it listens on `bound`.
    ///
    /// # Errors
    /// [`Failure::Configuration`] with one sentence that names the flag.
    pub fn own_address(&self, bound: SocketAddr) -> Result<String, Failure> {
        match &self.advertise_addr {
            Some(address) => {
                check_address(address, "--advertise-addr")?;
                if is_unspecified(address) {
                    return Err(Failure::configuration(format!(
                        "--advertise-addr {address} is not reachable by others: use an address of \
                         this host"
                    )));
                }
                Ok(address.clone())
            }
            None => match self.listed_address() {
                Some(address) if bound.ip().is_unspecified() => Ok(address),
                _ => Ok(reachable_address(bound).to_string()),
            },
        }
    }

    /// Returns the time for which an empty member listens for stores before it founds a group.
    pub(crate) fn founding_delay(&self) -> Duration {
        // A member with another name probably has a group, and was started without a list.
        let is_alone = self.initial_cluster.is_empty() && self.name == NAME;
        let is_local = is_alone && self.addr.ip().is_loopback();
        let default = if is_local { 0 } else { FOUNDING_DELAY_MS };
        Duration::from_millis(self.founding_delay_ms.unwrap_or(default).into())
    }

    /// Returns whether `--initial-cluster` lists only other members, which suits only a member with data.
    ///
    /// # Errors
    /// [`Failure::Configuration`] if the list is invalid.
    pub(crate) fn lists_only_others(&self) -> Result<bool, Failure> {
        let by_name = parse_list(&self.initial_cluster)?;
        Ok(!by_name.is_empty() && !by_name.contains_key(&self.name))
    }

    /// Returns this member's address as listed in `--initial-cluster`.
    fn listed_address(&self) -> Option<String> {
        let entries = self.initial_cluster.iter().map(|entry| parse_entry(entry));
        let mut entries = entries.flatten();
        entries.find_map(|(name, address)| (name == self.name).then_some(address))
    }

    /// Returns the addresses given in `--join`. The list is empty for a founding member.
    ///
    /// # Errors
    /// [`Failure::Configuration`] with one sentence that names the flag.
    pub fn join_addresses(&self) -> Result<Vec<String>, Failure> {
        let addresses = self.join.iter().map(|url| {
            let address = url.strip_prefix("http://").unwrap_or(url);
            let address = address.strip_suffix('/').unwrap_or(address);
            check_address(address, "--join")?;
            Ok(address.to_owned())
        });
        addresses.collect()
    }
}

impl InitialCluster {
    /// Parses `NAME=http://HOST:PORT` entries. An empty list yields a group of only this member.
    ///
    /// # Errors
    /// [`Failure::Configuration`] with one sentence that describes the problem.
    pub fn parse(
        own_name: &str,
        own_address: &str,
        entries: &[String],
    ) -> Result<InitialCluster, Failure> {
        let mut by_name = parse_list(entries)?;
        if entries.is_empty() {
            by_name.insert(own_name.to_owned(), own_address.to_owned());
        }
        let members: Vec<InitialMember> = (1..)
            .zip(by_name)
            .map(|(rank, (name, address))| InitialMember {
                id: PeerId(rank),
                name,
                address,
            })
            .collect();
        let Some(own) = members.iter().find(|member| member.name == own_name) else {
            return Err(not_listed(own_name));
        };
        if own.address != own_address {
            return Err(invalid_initial_cluster(format!(
                "{own_name} is listed with the address {}, but it is reached at {own_address} \
                 (--advertise-addr)",
                own.address
            )));
        }
        let (own, group) = (own.id, fingerprint(&members));
        Ok(InitialCluster {
            members,
            own,
            group,
            origin: Origin::Founders,
        })
    }

    /// Creates the member list for a member that joined the group with fingerprint `group`.
    pub(crate) fn joined(
        group: u64,
        own: InitialMember,
        others: Vec<InitialMember>,
    ) -> InitialCluster {
        // Only the first member of a rebuilt group has no others. It creates its own peer.
        let origin = if others.is_empty() {
            Origin::Founders
        } else {
            Origin::Join
        };
        let id = own.id;
        let mut members = others;
        members.push(own);
        members.sort_by_key(|member| member.id);
        InitialCluster {
            members,
            own: id,
            group,
            origin,
        }
    }

    /// Creates the member list for a founder of the group with fingerprint `group`, whose flags do not
    /// list the founders. `listed` is their list, if it has this member.
    pub(crate) fn with_changed_list(
        group: u64,
        own: InitialMember,
        listed: Option<InitialCluster>,
    ) -> InitialCluster {
        InitialCluster {
            own: own.id,
            members: vec![own],
            group,
            origin: Origin::ChangedList(listed.map(Box::new)),
        }
    }

    /// Returns the part of this list that founded the group with fingerprint `group`, if it has all
    /// founders at their first addresses and this member is one of them.
    pub(crate) fn founders(&self, group: u64) -> Option<InitialCluster> {
        if self.group == group {
            return Some(self.clone());
        }
        let mut subsets = 1..1_u32 << self.members.len().min(SEARCHED_MAX);
        subsets.find_map(|subset| {
            let listed = (0..SEARCHED_MAX).zip(&self.members);
            let chosen = listed.filter(|(bit, _)| subset & (1 << bit) != 0);
            let ranked = (1..).zip(chosen).map(|(rank, (_, member))| InitialMember {
                id: PeerId(rank),
                ..member.clone()
            });
            let members: Vec<InitialMember> = ranked.collect();
            let own = members
                .iter()
                .find(|it| it.name == self.own_member().name)?
                .id;
            (fingerprint(&members) == group).then_some(InitialCluster {
                members,
                own,
                group,
                origin: Origin::Founders,
            })
        })
    }

    /// Returns whether [`InitialCluster::members`] are the founders, with this member among them.
    pub fn is_founding(&self) -> bool {
        self.origin == Origin::Founders
    }

    /// Returns whether this member is a founder whose flags do not list the founders.
    pub(crate) fn has_changed_list(&self) -> bool {
        matches!(self.origin, Origin::ChangedList(_))
    }

    /// Returns the list of such a founder. Its ids are only ranks, and its fingerprint is not the group's.
    pub(crate) fn changed_list(&self) -> Option<&InitialCluster> {
        match &self.origin {
            Origin::ChangedList(listed) => listed.as_deref(),
            Origin::Founders | Origin::Join => None,
        }
    }

    /// Returns the address that a changed list gives to a founder. It wins over the registered one,
    /// because founders that have all moved must elect a leader before they can register.
    pub(crate) fn listed_address(&self, id: PeerId, name: &str) -> Option<&str> {
        // A later member may have a founder's name at another address.
        let listed = self.changed_list().filter(|_| id.0 < FIRST_ID)?;
        let member = listed.members.iter().find(|it| it.name == name)?;
        Some(&member.address)
    }

    /// Returns all members, sorted by id.
    pub fn members(&self) -> &[InitialMember] {
        &self.members
    }

    /// Returns this member.
    pub fn own_member(&self) -> &InitialMember {
        self.members
            .iter()
            .find(|member| member.id == self.own)
            .expect("it is among them")
    }

    /// Returns the group's fingerprint, which is never 0. It keeps two groups from communicating
    /// with each other during setup. It is computed from the list of founding members and sent to
    /// members that join later. It differs from the cluster id, which is random and agreed on
    /// through the log.
    pub fn fingerprint(&self) -> u64 {
        self.group
    }
}

fn fingerprint(members: &[InitialMember]) -> u64 {
    // FNV-1a. The algorithm must never change, because data directories store its result.
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    for member in members {
        let (name, address) = (member.name.bytes(), member.address.bytes());
        for byte in name.chain([0]).chain(address).chain([0]) {
            hash = (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }
    hash.max(1)
}

fn parse_label(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() && !value.is_empty() => {
            Ok((key.to_owned(), value.to_owned()))
        }
        _ => Err(format!("expected KEY=VALUE, not `{text}`")),
    }
}

/// Returns the addresses of `NAME=http://HOST:PORT` entries by name.
fn parse_list(entries: &[String]) -> Result<BTreeMap<String, String>, Failure> {
    let mut by_name = BTreeMap::new();
    for entry in entries {
        let (name, address) = parse_entry(entry)?;
        if by_name.values().any(|known| *known == address) {
            return Err(invalid_initial_cluster(format!(
                "the address {address} is listed twice"
            )));
        }
        if by_name.insert(name.clone(), address).is_some() {
            return Err(invalid_initial_cluster(format!(
                "the name {name} is listed twice"
            )));
        }
    }
    Ok(by_name)
}

fn parse_entry(entry: &str) -> Result<(String, String), Failure> {
    let expected = || invalid_initial_cluster(format!("`{entry}` is not NAME=http://HOST:PORT"));
    let (name, url) = entry.split_once('=').ok_or_else(expected)?;
    let address = url.strip_prefix("http://").unwrap_or(url);
    let address = address.strip_suffix('/').unwrap_or(address);
    if name.is_empty() || address.contains("://") {
        return Err(expected());
    }
    check_address(address, "--initial-cluster")?;
    Ok((name.to_owned(), address.to_owned()))
}

pub(crate) fn check_address(address: &str, flag: &str) -> Result<(), Failure> {
    let good = address.rsplit_once(':').is_some_and(|(host, port)| {
        !host.is_empty() && !host.contains('/') && port.parse::<u16>().is_ok_and(|port| port != 0)
    });
    if good {
        Ok(())
    } else {
        Err(Failure::configuration(format!(
            "invalid address `{address}` in {flag}: expected HOST:PORT"
        )))
    }
}

/// Returns the failure for a list that lacks this member.
pub(crate) fn not_listed(name: &str) -> Failure {
    invalid_initial_cluster(format!("this member, {name}, is not listed"))
}

fn invalid_initial_cluster(what: String) -> Failure {
    Failure::configuration(format!("invalid --initial-cluster: {what}"))
}

#[cfg(test)]
mod tests;
