//! Derives a command's entry in `COMMAND` from its row in the command table.

use tinykv_types::commands::Spec;
use tinykv_types::reply::Reply;

/// Redis's ACL categories. Here they only describe commands: grants decide access.
pub(in crate::plan) const CATEGORIES: [&str; 21] = [
    "keyspace",
    "read",
    "write",
    "set",
    "sortedset",
    "list",
    "hash",
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "stream",
    "pubsub",
    "admin",
    "fast",
    "slow",
    "blocking",
    "dangerous",
    "connection",
    "transaction",
    "scripting",
];

/// The commands whose reply can change without a write, so that clients must not cache it.
const NONDETERMINISTIC: &str = "dump hpttl hrandfield hscan httl info object pttl randomkey scan spop \
    srandmember sscan time ttl xadd xautoclaim xclaim xpending xtrim zrandmember zscan";

pub(in crate::plan) fn is_in_category(spec: &Spec, category: &str) -> bool {
    let has = |flag| spec.flags.contains(&flag);
    match category {
        "read" => has("readonly") && spec.group != "scripting",
        "write" | "fast" | "blocking" | "admin" => has(category),
        "slow" => !has("fast"),
        "keyspace" => spec.group == "generic" || is_listed(spec, "dbsize flushall flushdb"),
        "dangerous" => {
            has("admin") || is_listed(spec, "flushall flushdb info keys restore role sort sort_ro")
        }
        "connection" => {
            spec.group == category || is_listed(spec, "asking command readonly readwrite wait")
        }
        "transaction" => spec.group == "transactions",
        "sortedset" => spec.group == "sorted-set",
        group => spec.group == group,
    }
}

/// Returns a command's entry.
pub(super) fn command_info(spec: &Spec) -> Reply {
    let subcommands = spec.subcommands().iter().map(|(name, arity)| {
        let keys = if *name == "help" {
            (0, 0, 0)
        } else {
            spec.keys
        };
        let subcommand = Spec {
            arity: *arity,
            keys,
            ..*spec
        };
        entry(&format!("{}|{name}", spec.name), &subcommand, Vec::new())
    });
    entry(spec.name, spec, subcommands.collect())
}

/// Returns the flags of the key at index `at` of a command.
pub(super) fn key_flags(spec: &Spec, at: usize) -> Reply {
    let is_writing_script = spec.group == "scripting" && !spec.name.ends_with("_ro");
    flag_set(match spec.group {
        "pubsub" => &["not_key"],
        _ if spec.writes_key_at(at) || is_writing_script => &["RW", "access", "update"],
        _ => &["RO", "access"],
    })
}

fn entry(name: &str, spec: &Spec, subcommands: Vec<Reply>) -> Reply {
    let (first, last, step) = spec.keys;
    let categories = CATEGORIES.iter().filter(|it| is_in_category(spec, it));
    let tip = is_listed(spec, NONDETERMINISTIC).then_some("nondeterministic_output");
    Reply::Array(vec![
        Reply::text(name),
        Reply::Integer(spec.arity),
        flag_set(spec.flags),
        Reply::Integer(first),
        Reply::Integer(last),
        Reply::Integer(step),
        Reply::Set(
            categories
                .map(|it| Reply::Simple(format!("@{it}").into()))
                .collect(),
        ),
        Reply::names(tip),
        Reply::Array(key_specifications(spec)),
        Reply::Array(subcommands),
    ])
}

/// Describes where a command's keys are. For the type `unknown`, clients ask `COMMAND GETKEYS`.
fn key_specifications(spec: &Spec) -> Vec<Reply> {
    let index = |at| method("index", &[("index", at)]);
    let flags = |at: i64| key_flags(spec, at as usize);
    let (first, last, step) = spec.keys;
    let range = |from: i64, to: i64| {
        let last_key = if to < 0 { to } else { to - from };
        let fields = [("lastkey", last_key), ("keystep", step), ("limit", 0)];
        (flags(from), index(from), method("range", &fields))
    };
    let mut parts = match first {
        0 => Vec::new(),
        _ if first == last || flags(first) == flags(first + step) => vec![range(first, last)],
        _ => vec![range(first, first), range(first + step, last)],
    };
    if let Some(at) = key_count_index(spec) {
        let fields = [("keynumidx", 0), ("firstkey", 1), ("keystep", 1)];
        parts.push((flags(at + 1), index(at), method("keynum", &fields)));
    } else if spec.flags.contains(&"movablekeys") {
        parts.push((
            flags(last + 1),
            method("unknown", &[]),
            method("unknown", &[]),
        ));
    }
    let record = |(flags, begin, find)| {
        Reply::record(vec![
            ("flags", flags),
            ("begin_search", begin),
            ("find_keys", find),
        ])
    };
    parts.into_iter().map(record).collect()
}

/// Returns the index of the word that counts the keys after it.
fn key_count_index(spec: &Spec) -> Option<i64> {
    const SECOND: &str = "blmpop bzmpop eval eval_ro evalsha evalsha_ro fcall fcall_ro zdiffstore \
        zinterstore zunionstore";
    if is_listed(
        spec,
        "lmpop sintercard zdiff zinter zintercard zmpop zunion",
    ) {
        Some(1)
    } else {
        is_listed(spec, SECOND).then_some(2)
    }
}

fn method(kind: &str, fields: &[(&'static str, i64)]) -> Reply {
    let fields = fields.iter().map(|(name, it)| (*name, Reply::Integer(*it)));
    Reply::record(vec![
        ("type", Reply::text(kind)),
        ("spec", Reply::record(fields.collect())),
    ])
}

fn flag_set(flags: &[&'static str]) -> Reply {
    Reply::Set(flags.iter().copied().map(Reply::simple).collect())
}

fn is_listed(spec: &Spec, names: &str) -> bool {
    names.split(' ').any(|it| it == spec.name)
}
