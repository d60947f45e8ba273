//! Recognizes the commands of well-known Redis modules, so that an error can name the module.

use super::is_among;

/// Each module, with the words that precede the dot in its commands.
const MODULES: [(&str, &[&str]); 6] = [
    ("RedisJSON", &["json"]),
    ("RediSearch", &["ft"]),
    ("RedisTimeSeries", &["ts"]),
    ("RedisBloom", &["bf", "cf", "cms", "topk", "tdigest"]),
    ("RedisGraph", &["graph"]),
    ("redis-cell", &["cl"]),
];

/// Returns the module that a command belongs to.
pub(super) fn module_of(command: &[u8]) -> Option<&'static str> {
    let prefix = &command[..command.iter().position(|it| *it == b'.')?];
    let found = MODULES.iter().find(|(_, words)| is_among(prefix, words));
    found.map(|(name, _)| *name)
}
