//! Random requests for Redis connections. Their few keys lie in different regions.

use super::Application;
use super::model::READS;

/// A string that expires.
const VOLATILE: &str = "lease";

/// A string that always gets the same value, so that comparing values cannot reveal its writes.
const FLAG: &str = "log";

/// A key that only [`Application::slow_watch`] writes.
const QUIET: &str = "cache";

/// The keys that hold strings. All but the last two get unique values.
pub(super) const STRINGS: [&str; 7] = [
    "active", "delayed", "job:1", "notes", "queue", VOLATILE, FLAG,
];

/// Number of commands in a long pipeline. It changes region often enough to become a transaction.
const LONG_PIPELINE: u64 = 16;

/// One step of a connection.
#[derive(Debug)]
pub(super) enum Request {
    Command(String),
    Watch(Watch),
    /// `MULTI`, these commands and `EXEC`.
    Transaction {
        commands: Vec<String>,
        watch: Option<Watch>,
    },
}

/// A connection's watch of one key.
#[derive(Clone, Debug)]
pub(super) struct Watch {
    key: &'static str,
    /// A word that no other watch has.
    id: String,
}

impl Request {
    /// Returns the commands that a client sends. Each has one reply.
    pub(super) fn lines(&self) -> Vec<String> {
        match self {
            Request::Command(command) => vec![command.clone()],
            Request::Watch(watch) => vec![format!("WATCH {}", watch.key)],
            Request::Transaction { commands, .. } => {
                [&["MULTI".to_owned()], &commands[..], &["EXEC".to_owned()]].concat()
            }
        }
    }

    /// Returns the commands that the model executes at one instant.
    pub(super) fn model_commands(&self) -> Vec<String> {
        match self {
            Request::Command(command) => vec![command.clone()],
            Request::Watch(Watch { key, id }) => vec![format!("WATCH {key} {id}")],
            Request::Transaction { commands, watch } => {
                let check = |Watch { key, id }: &Watch| format!("UNCHANGED {key} {id}");
                watch.iter().map(check).chain(commands.clone()).collect()
            }
        }
    }

    /// Returns the replies that the model must give, if the last reply has these values.
    pub(super) fn model_replies(&self, values: Vec<String>) -> Vec<String> {
        match self {
            Request::Command(_) | Request::Watch(_) => vec![values.join(" ")],
            Request::Transaction { watch, .. } => {
                watch.iter().map(|_| "1".to_owned()).chain(values).collect()
            }
        }
    }

    pub(super) fn may_abort(&self) -> bool {
        matches!(self, Request::Transaction { watch: Some(_), .. })
    }

    pub(super) fn writes(&self) -> bool {
        let writes = |command: &String| {
            let name = command.split(' ').next().unwrap_or_default();
            !READS.contains(&name)
        };
        match self {
            Request::Command(command) => writes(command),
            Request::Watch(_) => false,
            Request::Transaction { commands, .. } => commands.iter().any(writes),
        }
    }
}

impl Application {
    /// Returns the requests of one conversation, which leaves no key watched.
    pub(super) fn requests(&self) -> Vec<Request> {
        let commands = |count, command: fn(&Application) -> String| {
            Vec::from_iter((0..count).map(|_| Request::Command(command(self))))
        };
        let few = || 1 + self.net.random_below(4);
        match self.net.random_below(12) {
            0..3 => self.watched_transaction(),
            3 => vec![self.transaction(None)],
            4..6 => commands(few(), Application::any_command),
            6 => commands(LONG_PIPELINE, Application::any_command),
            7 => commands(1 + few(), Application::plain_write),
            8 => commands(LONG_PIPELINE, Application::any_read),
            9 => commands(few(), Application::flag_write),
            _ => commands(1, Application::write_of_several),
        }
    }

    /// Returns the beginning of a watch and its transaction. The key is usually written, but left missing.
    pub(super) fn slow_watch(&self) -> (Vec<Request>, Request) {
        let watch = Watch {
            key: QUIET,
            id: self.value(),
        };
        let mut beginning = vec![Request::Watch(watch.clone())];
        if !self.net.chance(4) {
            let writes = [format!("SET {QUIET} on"), format!("DEL {QUIET}")];
            beginning.extend(writes.map(Request::Command));
        }
        (beginning, self.transaction(Some(watch)))
    }

    /// Returns a lone command, which usually reads.
    pub(super) fn single_request(&self) -> Request {
        Request::Command(match self.net.random_below(8) {
            0 => self.plain_write(),
            1 => self.flag_write(),
            _ => self.any_read(),
        })
    }

    /// Returns two to four different keys that hold strings.
    pub(super) fn some_strings(&self) -> Vec<&'static str> {
        self.some_of(&STRINGS)
    }

    /// Returns a few keys, and an `MSET` of them.
    pub(super) fn some_set_many(&self) -> (Vec<&'static str>, Request) {
        let keys = self.some_of(unique_strings());
        let request = Request::Command(self.set_many(&keys));
        (keys, request)
    }

    fn some_of(&self, keys: &[&'static str]) -> Vec<&'static str> {
        let mut left = keys.to_vec();
        let take = |_| left.swap_remove(self.net.random_below(left.len() as u64) as usize);
        (0..2 + self.net.random_below(3)).map(take).collect()
    }

    /// Returns a `WATCH`, perhaps a command, and the transaction. The command may write the watched key.
    fn watched_transaction(&self) -> Vec<Request> {
        let watch = Watch {
            key: self.pick(&[FLAG, FLAG, FLAG, VOLATILE, "notes", "fields"]),
            id: self.value(),
        };
        let mut requests = vec![Request::Watch(watch.clone())];
        match self.net.random_below(4) {
            0 => requests.push(Request::Command(self.flag_write())),
            1 => requests.push(Request::Command(self.any_read())),
            _ => {}
        }
        requests.push(self.transaction(Some(watch)));
        requests
    }

    fn transaction(&self, watch: Option<Watch>) -> Request {
        let count = 1 + self.net.random_below(3);
        let commands = (0..count).map(|_| self.any_command()).collect();
        Request::Transaction { commands, watch }
    }

    fn any_command(&self) -> String {
        match self.net.random_below(14) {
            0..5 => self.any_read(),
            5..8 => self.plain_write(),
            8..10 => self.write_of_several(),
            10 => self.flag_write(),
            11 => "INCR count".to_owned(),
            12 => format!("HSET fields f0 {}", self.value()),
            _ => {
                let ms = 1 + self.net.random_below(100);
                format!("SET {VOLATILE} {} PX {ms}", self.value())
            }
        }
    }

    fn any_read(&self) -> String {
        let name = match self.net.random_below(12) {
            0..5 => return format!("GET {}", self.pick(&STRINGS)),
            5 => return self.pick(&["GET count", "HMGET fields f0"]).to_owned(),
            6 => "EXISTS",
            7 => "TOUCH",
            _ => "MGET",
        };
        format!("{name} {}", self.some_strings().join(" "))
    }

    fn plain_write(&self) -> String {
        format!("SET {} {}", self.pick(unique_strings()), self.value())
    }

    fn flag_write(&self) -> String {
        if self.net.chance(2) {
            format!("SET {FLAG} on")
        } else {
            format!("DEL {FLAG}")
        }
    }

    fn write_of_several(&self) -> String {
        let keys = self.some_of(unique_strings());
        if self.net.chance(3) {
            return format!("{} {}", self.pick(&["DEL", "UNLINK"]), keys.join(" "));
        }
        self.set_many(&keys)
    }

    fn set_many(&self, keys: &[&str]) -> String {
        let value = self.value();
        let pairs = keys.iter().map(|key| format!(" {key} {value}"));
        format!("MSET{}", String::from_iter(pairs))
    }
}

fn unique_strings() -> &'static [&'static str] {
    &STRINGS[..STRINGS.len() - 2]
}
