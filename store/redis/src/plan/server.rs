//! Server commands, which report on the store.

use tinykv_process::settings::VERSION;

use super::{Action, Arguments, Call, Plan, Reply, Session};
use crate::limits::CONNECTIONS_MAX;
use crate::plan::legacy::MultiMode;

/// The server name reported by `HELLO`.
pub(super) const SERVER: &str = "tinykv";

/// The Redis version whose behavior this server follows. Client libraries use it to decide which
/// commands to send.
pub(super) const REDIS_VERSION: &str = "7.0.0";

/// Returns the mode that `HELLO` and `INFO` report.
pub(super) fn mode_name(is_cluster_mode: bool) -> &'static str {
    if is_cluster_mode {
        "cluster"
    } else {
        "standalone"
    }
}

pub(super) fn dbsize(_: &Arguments<'_>, session: &mut Session) -> Plan {
    Ok(Action::Call(Call::Count(session.keyspace())))
}

pub(super) fn role(_: &Arguments<'_>, _: &mut Session) -> Plan {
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

pub(super) fn info(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    let names = arguments.words.iter();
    let names = names.map(|it| it.to_ascii_lowercase().escape_ascii().to_string());
    Ok(Action::Info(Sections(names.collect())))
}

pub(super) fn time(_: &Arguments<'_>, _: &mut Session) -> Plan {
    Ok(Action::Time)
}

/// The requested `INFO` sections, in lowercase. An empty list means all sections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Sections(Vec<String>);

impl Sections {
    /// Returns whether the section `name` was requested.
    pub(crate) fn includes(&self, name: &str) -> bool {
        let is_all = |it: &str| matches!(it, "all" | "everything" | "default");
        let mut names = self.0.iter();
        self.0.is_empty() || names.any(|it| is_all(it) || it.eq_ignore_ascii_case(name))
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
    /// The execution mode of `EXEC`.
    pub(crate) multi: MultiMode,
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
}

impl ServerInfo {
    /// Formats the requested sections, except for the keyspace section, which requires counting the
    /// keys.
    pub(crate) fn text(&self, wanted: &Sections) -> String {
        let text = self.sections().into_iter().filter_map(|(name, lines)| {
            let lines = lines
                .into_iter()
                .map(|(name, value)| format!("{name}:{value}\r\n"));
            let text = || format!("# {name}\r\n{}", lines.collect::<String>());
            wanted.includes(name).then(text)
        });
        text.collect::<Vec<_>>().join("\r\n")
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

    fn sections(&self) -> [(&'static str, Vec<(&'static str, String)>); 7] {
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
                    ("redis_mode", mode_name(self.is_cluster_mode).to_owned()),
                    ("arch_bits", usize::BITS.to_string()),
                    ("tinykv_version", VERSION.to_owned()),
                    ("tinykv_cluster", self.cluster.to_string()),
                    ("tinykv_store", self.store.to_string()),
                    ("tinykv_multi", self.multi.to_string()),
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
            (
                "Stats",
                vec![
                    (
                        "total_connections_received",
                        self.connections_total.to_string(),
                    ),
                    ("rejected_connections", self.connections_refused.to_string()),
                    ("total_commands_processed", self.commands_total.to_string()),
                    ("total_error_replies", self.errors_total.to_string()),
                    ("pubsub_channels", self.channels.to_string()),
                    ("pubsub_patterns", self.patterns.to_string()),
                ],
            ),
            (
                "Replication",
                fixed(&[("role", "master"), ("connected_slaves", "0")]),
            ),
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
