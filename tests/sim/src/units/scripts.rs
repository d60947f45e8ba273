//! The application's Lua scripts. Commands name them in place of their digests.

use std::sync::LazyLock;

use tinykv_types::script::ScriptId;

/// The name and text of each script.
const SCRIPTS: [(&str, &str); 6] = [
    // Names a job's key by a counter, as BullMQ does.
    (
        "add",
        "local id = redis.call('INCR', KEYS[1])
         redis.call('HSET', 'job:' .. id % 3, 'f0', ARGV[1])
         return {id, redis.call('RPUSH', KEYS[2], ARGV[1])}",
    ),
    // Declares no key, as Dramatiq does.
    (
        "take",
        "local job = redis.call('LPOP', ARGV[1])
         return job and {job, redis.call('RPUSH', ARGV[2], job)}",
    ),
    // Runs any command, but on the pool, where other calls can overtake it.
    ("call", "return redis.call(unpack(ARGV))"),
    // Needs more memory than a turn allows.
    (
        "long",
        "local text = string.rep('x', 9 * 2^20)
         return redis.call('INCR', KEYS[1])",
    ),
    // Fails after a write, which stays.
    (
        "fail",
        "redis.call('INCR', KEYS[1])
         return redis.error_reply('FAILED on purpose')",
    ),
    // Runs a command that its caller may not.
    (
        "deny",
        "local reply = redis.pcall(unpack(ARGV))
         return type(reply) == 'table' and reply.err and 'denied' or 'granted'",
    ),
];

static IDS: LazyLock<[ScriptId; SCRIPTS.len()]> =
    LazyLock::new(|| SCRIPTS.map(|(_, text)| tinykv_lua::script_id(text.as_bytes())));

pub(super) fn id(name: &str) -> ScriptId {
    let index = SCRIPTS.iter().position(|(it, _)| *it == name);
    IDS[index.expect("commands name only these scripts")]
}

pub(super) fn text(id: ScriptId) -> &'static str {
    let index = IDS.iter().position(|it| *it == id);
    SCRIPTS[index.expect("a leader asks only for a script of the call")].1
}
