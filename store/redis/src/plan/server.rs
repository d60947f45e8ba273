//! Server commands, which report on the store.

use std::collections::BTreeMap;
use std::time::Duration;

use tinykv_process::program;

use super::{Action, Arguments, Call, Plan, Reply, Session, keyword};
use crate::discovery::{Query, SentinelQuery};
use crate::limits::CONNECTIONS_MAX;

/// The server name reported by `HELLO`.
pub(super) const SERVER: &str = "tinykv";

/// The Redis version whose behavior this server follows. Client libraries use it to decide which
/// commands to send.
pub(super) const REDIS_VERSION: &str = "7.0.0";

const SENTINEL_MODE: &str = "sentinel";

/// Returns the mode that `HELLO` and `INFO` report.
pub(super) fn mode_name(session: &Session) -> &'static str {
    if session.is_on_discovery_port {
        SENTINEL_MODE
    } else if session.shared.is_cluster_mode {
        "cluster"
    } else {
        "standalone"
    }
}

pub(super) fn dbsize(_: &Arguments<'_>, session: &mut Session) -> Plan {
    Ok(Action::Call(Call::Count(session.keyspace())))
}

pub(super) fn role(_: &Arguments<'_>, session: &mut Session) -> Plan {
    session.has_asked_role = true;
    if session.is_on_discovery_port {
        return Ok(Action::Call(Call::Discover(Query::Sentinel(
            SentinelQuery::Role,
        ))));
    }
    if session.is_closed {
        // The fields are those of a replica that knows no master.
        return Ok(Action::Answer(Reply::Array(vec![
            Reply::text("slave"),
            Reply::text("?"),
            Reply::Integer(0),
            Reply::text("connect"),
            Reply::Integer(-1),
        ])));
    }
    Ok(Action::Answer(Reply::Array(vec![
        Reply::text("master"),
        Reply::Integer(0),
        Reply::Array(Vec::new()),
    ])))
}

pub(super) fn wait(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    arguments.number(0)?;
    match arguments.number(1) {
        Ok(0..) => Ok(Action::Replicas),
        Ok(_) => Err(Reply::error("timeout is negative")),
        Err(_) => Err(Reply::error("timeout is not an integer or out of range")),
    }
}

pub(super) fn info(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    let names = arguments.words.iter().map(|it| keyword(it));
    Ok(Action::Info(Sections {
        names: names.collect(),
        mode: mode_name(session),
        is_closed: session.is_closed,
    }))
}

pub(super) fn time(_: &Arguments<'_>, _: &mut Session) -> Plan {
    Ok(Action::Time)
}

/// The requested sections of `INFO`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Sections {
    /// The names, in lowercase. An empty list means the default ones.
    names: Vec<String>,
    /// The mode of the port that was asked.
    mode: &'static str,
    /// Whether the cluster refuses clients.
    is_closed: bool,
}

impl Sections {
    /// Returns whether the section `name` was requested.
    pub(crate) fn includes(&self, name: &str) -> bool {
        if self.mode == SENTINEL_MODE && name == "keyspace" {
            return false;
        }
        let is_default = name != "commandstats";
        let is_all =
            |it: &str| matches!(it, "all" | "everything") || (is_default && it == "default");
        let mut names = self.names.iter();
        (is_default && self.names.is_empty())
            || names.any(|it| is_all(it) || it.eq_ignore_ascii_case(name))
    }

    fn replication(&self) -> &'static [(&'static str, &'static str)] {
        if self.is_closed {
            &[
                ("role", "slave"),
                ("master_link_status", "down"),
                ("connected_slaves", "0"),
            ]
        } else {
            &[("role", "master"), ("connected_slaves", "0")]
        }
    }
}

/// The values that `INFO` reports.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServerInfo {
    /// Id of the store.
    pub(crate) store: u64,
    /// Id of the cluster.
    pub(crate) cluster: u64,
    /// Port of this server.
    pub(crate) port: u16,
    /// Seconds since the server started.
    pub(crate) uptime_seconds: u64,
    /// Resident memory of the process.
    pub(crate) memory_bytes: u64,
    /// The highest `memory_bytes` that `INFO` has reported.
    pub(crate) memory_peak_bytes: u64,
    /// Whether the store presents itself as a node of a Redis cluster.
    pub(crate) is_cluster_mode: bool,
    /// Number of open connections.
    pub(crate) connections: u64,
    /// Number of connections that wait in a blocking command.
    pub(crate) blocked: u64,
    /// Number of channels with a subscriber on this store.
    pub(crate) channels: usize,
    /// Number of patterns with a subscriber on this store.
    pub(crate) patterns: usize,
    /// Number of connections accepted since startup.
    pub(crate) connections_total: u64,
    /// Number of connections rejected because of the connection limit.
    pub(crate) connections_refused: u64,
    /// Number of commands since startup.
    pub(crate) commands_total: u64,
    /// Number of error replies since startup.
    pub(crate) errors_total: u64,
    /// Bytes read from clients, after decryption.
    pub(crate) input_bytes: u64,
    /// Bytes written to clients, before encryption.
    pub(crate) output_bytes: u64,
    /// Number of keys that plain reads have found.
    pub(crate) hits: u64,
    /// Number of keys that they have not found.
    pub(crate) misses: u64,
    /// Number of expired values that the store has removed from its disk.
    pub(crate) expired_keys: u64,
    /// The answered commands, by name.
    pub(crate) commands: BTreeMap<&'static str, CommandStats>,
}

/// The totals of one command since startup.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CommandStats {
    pub(crate) calls: u64,
    /// The time from parsing until the reply could be sent.
    pub(crate) time: Duration,
}

impl ServerInfo {
    /// Formats the requested sections, except for the keyspace section, which requires counting the
    /// keys.
    pub(crate) fn text(&self, wanted: &Sections) -> String {
        let text = self
            .sections(wanted)
            .into_iter()
            .filter_map(|(name, lines)| {
                let lines = lines
                    .into_iter()
                    .map(|(name, value)| format!("{name}:{value}\r\n"));
                let text = || format!("# {name}\r\n{}", lines.collect::<String>());
                wanted.includes(name).then(text)
            });
        let commands = wanted
            .includes("commandstats")
            .then(|| self.command_stats());
        text.chain(commands).collect::<Vec<_>>().join("\r\n")
    }

    fn command_stats(&self) -> String {
        let lines = self
            .commands
            .iter()
            .map(|(name, CommandStats { calls, time })| {
                let (usec, each) = (time.as_micros(), time.as_secs_f64() * 1e6 / *calls as f64);
                format!("cmdstat_{name}:calls={calls},usec={usec},usec_per_call={each:.2}\r\n")
            });
        format!("# Commandstats\r\n{}", String::from_iter(lines))
    }

    fn stats(&self) -> Vec<(&'static str, String)> {
        let counts = [
            ("total_connections_received", self.connections_total),
            ("rejected_connections", self.connections_refused),
            ("total_commands_processed", self.commands_total),
            ("total_error_replies", self.errors_total),
            ("total_net_input_bytes", self.input_bytes),
            ("total_net_output_bytes", self.output_bytes),
            ("keyspace_hits", self.hits),
            ("keyspace_misses", self.misses),
            ("expired_keys", self.expired_keys),
            ("evicted_keys", 0),
            ("pubsub_channels", self.channels as u64),
            ("pubsub_patterns", self.patterns as u64),
        ];
        counts.map(|(name, count)| (name, count.to_string())).into()
    }

    fn memory(&self) -> Vec<(&'static str, String)> {
        let human = |bytes: u64| format!("{:.2}M", bytes as f64 / f64::from(1 << 20));
        vec![
            ("used_memory", self.memory_bytes.to_string()),
            ("used_memory_human", human(self.memory_bytes)),
            ("used_memory_rss", self.memory_bytes.to_string()),
            ("used_memory_peak", self.memory_peak_bytes.to_string()),
            ("used_memory_peak_human", human(self.memory_peak_bytes)),
            ("maxmemory", "0".to_owned()),
            ("maxmemory_policy", "noeviction".to_owned()),
        ]
    }

    fn sections(&self, wanted: &Sections) -> [(&'static str, Vec<(&'static str, String)>); 7] {
        let fixed = |lines: &[(&'static str, &str)]| {
            let lines = lines.iter();
            lines
                .map(|(name, value)| (*name, (*value).to_owned()))
                .collect()
        };
        let days = self.uptime_seconds / 86_400;
        [
            (
                "Server",
                vec![
                    ("redis_version", REDIS_VERSION.to_owned()),
                    ("redis_mode", wanted.mode.to_owned()),
                    ("arch_bits", usize::BITS.to_string()),
                    ("tinykv_version", program::version().to_owned()),
                    ("tinykv_cluster", self.cluster.to_string()),
                    ("tinykv_store", self.store.to_string()),
                    ("process_id", std::process::id().to_string()),
                    ("tcp_port", self.port.to_string()),
                    ("uptime_in_seconds", self.uptime_seconds.to_string()),
                    ("uptime_in_days", days.to_string()),
                ],
            ),
            (
                "Clients",
                vec![
                    ("connected_clients", self.connections.to_string()),
                    ("maxclients", CONNECTIONS_MAX.to_string()),
                    ("blocked_clients", self.blocked.to_string()),
                ],
            ),
            ("Memory", self.memory()),
            (
                "Persistence",
                fixed(&[
                    ("loading", "0"),
                    ("rdb_bgsave_in_progress", "0"),
                    ("aof_enabled", "1"),
                ]),
            ),
            ("Stats", self.stats()),
            ("Replication", fixed(wanted.replication())),
            (
                "Cluster",
                vec![(
                    "cluster_enabled",
                    u8::from(self.is_cluster_mode).to_string(),
                )],
            ),
        ]
    }
}
