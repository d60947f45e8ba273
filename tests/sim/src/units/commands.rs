//! The application's keys, and random commands on them. A command is a line of words.

use super::Application;
use crate::transactions::Net;

/// All keys in ascending order. Regions are split at them and between them.
pub(crate) const KEYS: [&str; 15] = [
    "active", "cache", "count", "delayed", "fields", "job:0", "job:1", "job:2", "lease", "log",
    "notes", "online", "queue", SECRET, SIGNALS,
];

/// A key that restricted callers may not read.
pub(super) const SECRET: &str = "secret";

/// A list whose waiters have no timeout. Restricted callers may read it, but not write it.
pub(super) const SIGNALS: &str = "signals";

/// The keys that every client may write.
pub(super) const SHARED_KEYS: &[&str] = KEYS.split_at(KEYS.len() - 2).0;

/// The keys that get an expiry, or whose fields do.
pub(super) const VOLATILE_KEYS: [&str; 3] = ["cache", "lease", "online"];

/// The number of fields that a hash may have.
const FIELDS: u64 = 8;

/// A group of commands on the same few keys.
#[derive(Clone, Copy)]
pub(super) enum Topic {
    /// Short lists, which are often empty.
    Queues,
    /// Scripts with undeclared keys.
    Jobs,
    /// Collections and a string of many pages.
    Trees,
    KeyExpiry,
    FieldExpiry,
}

impl Topic {
    /// Returns all topics, with one that makes up more than half, so that its commands meet.
    pub(super) fn random_mix(net: &Net) -> Vec<Topic> {
        use Topic::{FieldExpiry, Jobs, KeyExpiry, Queues, Trees};
        let all = [Queues, Jobs, Jobs, Trees, KeyExpiry, FieldExpiry];
        [all, [all[net.random_below(all.len() as u64) as usize]; 6]].concat()
    }
}

/// Returns the command that reads all of a key.
pub(super) fn read(key: &str) -> String {
    match key {
        "count" | "lease" | "notes" | SECRET => format!("GET {key}"),
        "active" | "cache" | "log" | "queue" | SIGNALS => format!("LRANGE {key} 0 -1"),
        "delayed" => format!("ZRANGE {key} 0 -1"),
        _ => (0..FIELDS).fold(format!("HMGET {key}"), |line, it| format!("{line} f{it}")),
    }
}

impl Application {
    /// Returns a new value. All have one length, so replacing one changes no size in a head.
    pub(super) fn value(&self) -> String {
        let mut state = self.state();
        state.values += 1;
        format!("value-{:06}", state.values)
    }

    /// Returns a random command that does not block.
    pub(super) fn command(&self) -> String {
        match self.pick(&self.topics) {
            Topic::Queues => self.queue_command(),
            Topic::Jobs => self.job_command(),
            Topic::Trees => self.tree_command(),
            Topic::KeyExpiry => self.key_expiry_command(),
            Topic::FieldExpiry => self.field_expiry_command(),
        }
    }

    pub(super) fn set_all_fields(&self) -> String {
        let field = |number| format!(" f{number} {}", self.value());
        format!("HSET fields{}", String::from_iter((0..FIELDS).map(field)))
    }

    fn values(&self, count: u64) -> String {
        Vec::from_iter((0..count).map(|_| self.value())).join(" ")
    }

    fn queue_command(&self) -> String {
        let [key, other] = [(); 2].map(|()| self.pick(&["active", "queue"]));
        match self.net.random_below(8) {
            0..3 => format!("RPUSH {key} {}", self.values(1 + self.net.random_below(2))),
            3..5 => format!("LPOP {key}"),
            5..7 => format!("LMOVE {key} {other} LEFT RIGHT"),
            _ => read(key),
        }
    }

    fn job_command(&self) -> String {
        match self.net.random_below(10) {
            0..4 => format!("EVALSHA add 2 count queue {}", self.value()),
            4..7 => format!("EVALSHA take 0 queue {}", self.pick(&["active", "log"])),
            7 if self.net.chance(20) => "EVALSHA long 1 count".to_owned(),
            7 => self
                .pick(&["INCR count", "EVALSHA fail 1 count"])
                .to_owned(),
            _ => read(self.pick(&["job:0", "job:1", "job:2"])),
        }
    }

    fn tree_command(&self) -> String {
        match self.net.random_below(20) {
            0..2 => format!("RPUSH log {}", self.values(8)),
            2 => "LTRIM log -20 -1".to_owned(),
            3 => "LMOVE log active LEFT RIGHT".to_owned(),
            4 => self.set_all_fields(),
            5..9 => format!(
                "HSET fields f{} {}",
                self.net.random_below(FIELDS),
                self.value()
            ),
            9..11 => format!(
                "ZADD delayed {} {}",
                self.net.random_below(50),
                self.value()
            ),
            11 => "ZPOPMIN delayed".to_owned(),
            12 => self
                .pick(&["COPY log cache REPLACE", "DEL active"])
                .to_owned(),
            // With small pages, a string is divided above 1,024 bytes, and these writes cross their edges.
            13..15 => format!(
                "SETRANGE notes {} {}",
                self.pick(&["250", "1020", "1275"]),
                self.value()
            ),
            15 => format!("APPEND notes {}", self.value()),
            16 => read("notes"),
            _ => read(self.pick(&["log", "fields", "fields", "delayed"])),
        }
    }

    fn key_expiry_command(&self) -> String {
        let (key, ms) = (
            self.pick(&["cache", "lease"]),
            1 + self.net.random_below(100),
        );
        match self.net.random_below(10) {
            0 => format!("SET lease {} NX PX {ms}", self.value()),
            1 => format!("RPUSH cache {}", self.values(6)),
            2..4 => format!("PEXPIRE {key} {ms}"),
            4 => format!("EVALSHA call 1 {key} PERSIST {key}"),
            5 => format!("EVALSHA call 1 {key} PEXPIRE {key} {ms}"),
            _ => read(key),
        }
    }

    fn field_expiry_command(&self) -> String {
        let (field, ms) = (
            self.pick(&["f0", "f0", "f0", "f1"]),
            1 + self.net.random_below(100),
        );
        match self.net.random_below(10) {
            0..2 => format!("HSET online {field} {}", self.value()),
            2..4 => format!("HPEXPIRE online {ms} FIELDS 1 {field}"),
            4..6 => format!("EVALSHA call 1 online HPERSIST online FIELDS 1 {field}"),
            6 => "HLEN online".to_owned(),
            _ => read("online"),
        }
    }
}
