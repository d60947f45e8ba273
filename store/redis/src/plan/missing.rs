//! The Redis commands of unsupported features, listed so that an error can name the missing
//! feature.

/// Each unsupported feature, with its commands in Redis 7.0.
pub(super) const UNSUPPORTED_FEATURES: [(&str, &str); 7] = [
    ("debugging HyperLogLogs", "pfdebug pfselftest"),
    ("modules", "module"),
    ("sending keys to other servers", "migrate restore-asking"),
    ("swapping databases", "swapdb"),
    (
        "Redis's replication",
        "failover psync replconf replicaof slaveof sync",
    ),
    (
        "Redis's persistence commands",
        "bgrewriteaof bgsave lastsave save shutdown",
    ),
    ("Redis's diagnostics", "debug latency lolwut"),
];

/// Returns the unsupported feature that a command needs, or `None` if the command is not listed.
pub(super) fn required_feature(name: &[u8]) -> Option<&'static str> {
    let has = |names: &str| {
        let mut names = names.split(' ');
        names.any(|it| it.as_bytes().eq_ignore_ascii_case(name))
    };
    let found = UNSUPPORTED_FEATURES.iter().find(|(_, names)| has(names));
    found.map(|(what, _)| *what)
}
