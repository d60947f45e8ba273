//! Compares the replies to random commands, transactions and scripts with those of a real server.
//!
//! Pages have 64 bytes, so that trees are deep. `TINYKV_ORACLE_COMMANDS` sets the number of commands, and
//! `TINYKV_ORACLE_SEED` the seed.

mod events;
mod exchange;
mod frame;
mod functions;
mod generate;
mod server;

use bytes::Bytes;
use tinykv_command::value::PlacementTime;
use tinykv_lua::Scripts;
use tinykv_types::commands;
use tinykv_types::functions::Libraries;
use tinykv_types::memory::Memory;
use tinykv_types::reply::Protocol;
use tinykv_types::unit::{Budget, Stop, Unit};
use tinykv_types::verify::verify;
use tinykv_types::workspace::{Environment, Workspace};

use frame::Frame;
use generate::Generator;
use server::Server;

const COMMANDS: &str = include_str!("commands.txt");
const FIELD_EXPIRY: &str = include_str!("field_expiry.txt");
const FUNCTIONS: &str = include_str!("functions.txt");

/// Scripts that reply with the result of the command in their arguments.
const SCRIPTS: [&str; 3] = [
    "return redis.pcall(unpack(ARGV))",
    "redis.call('INCR', 'calls') return redis.call(unpack(ARGV))",
    "redis.setresp(3) return redis.pcall(unpack(ARGV))",
];

/// The number of commands after which both sides start empty again.
const ROUND_COMMANDS: u64 = 2_000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Reference {
    Redis,
    /// Gets only well-formed commands and no scripts.
    Valkey,
}

struct Oracle {
    reference: Reference,
    server: Server,
    templates: Vec<&'static str>,
    generator: Generator,
    memory: Memory,
    scripts: Scripts,
    libraries: Libraries,
    /// The number of commands so far.
    compared: u64,
}

#[test]
fn replies_agree_with_redis() {
    if let Some(server) = Server::start("redis-server", "7.0") {
        Oracle::new(Reference::Redis, server, COMMANDS).run(10_000);
    }
}

#[test]
fn field_expiry_agrees_with_valkey() {
    if let Some(server) = Server::start("valkey-server", "9") {
        Oracle::new(Reference::Valkey, server, FIELD_EXPIRY).run(2_000);
    }
}

#[test]
fn the_templates_name_every_comparable_command() {
    let templates = [COMMANDS, FIELD_EXPIRY, FUNCTIONS].concat().to_lowercase();
    let words: Vec<&str> = templates.split([' ', '\n', '|', ',']).collect();
    let missing: Vec<&str> = commands::of_units()
        .map(|spec| spec.name)
        .filter(|name| !words.contains(name))
        .collect();
    assert_eq!(missing, ["evalsha", "evalsha_ro", "unwatch", "memory"]);
}

impl Oracle {
    fn new(reference: Reference, mut server: Server, templates: &'static str) -> Oracle {
        let Frame::Bulk(seconds) = server.call(&["TIME"]).items()[0].clone() else {
            panic!("TIME returns strings");
        };
        let now_ms = tinykv_types::number::parse(&seconds).expect("a number") as u64 * 1000;
        for script in SCRIPTS {
            server.call(&["SCRIPT", "LOAD", script]);
        }
        Oracle {
            reference,
            server,
            templates: templates
                .lines()
                .filter(|line| line.starts_with(char::is_uppercase))
                .collect(),
            generator: Generator::new(setting("TINYKV_ORACLE_SEED", 1), now_ms),
            memory: Memory {
                now: PlacementTime(now_ms),
                ..Memory::default()
            },
            scripts: Scripts::default(),
            libraries: Libraries::default(),
            compared: 0,
        }
    }

    fn run(mut self, commands: u64) {
        let mut differences = Vec::new();
        while self.compared < setting("TINYKV_ORACLE_COMMANDS", commands) && differences.len() < 10
        {
            differences.extend(self.round().err());
            self.server.call(&["FLUSHALL"]);
            self.memory.values.clear();
        }
        assert!(differences.is_empty(), "{}", differences.join("\n"));
    }

    /// Compares commands up to the first difference.
    fn round(&mut self) -> Result<(), String> {
        let end = self.compared + ROUND_COMMANDS;
        while self.compared < end {
            let (protocol, version) =
                [(Protocol::Resp2, "2"), (Protocol::Resp3, "3")][self.generator.below(2) as usize];
            self.server.call(&["HELLO", version]);
            let mut workspace = Workspace::new(self.memory.now, self.compared, 64);
            for _ in 0..1 << self.generator.below(6) {
                let unit = Unit {
                    protocol,
                    ..self.unit()
                };
                if sorts_after_range_error(&unit) {
                    continue;
                }
                // Parsing a valid float clears the range error of an earlier unit.
                self.server.call(&["ZADD", "absent", "XX", "1", "a"]);
                self.compared += unit.commands.len() as u64;
                let (ours, theirs) = (
                    self.evaluate(&mut workspace, unit.clone()),
                    self.server.run(&unit),
                );
                assert_eq!(ours.len(), theirs.len());
                for ((words, ours), theirs) in unit.commands.iter().zip(ours).zip(theirs) {
                    self.compare(words, [Frame::read(&mut &ours[..]), theirs])?;
                }
            }
            self.commit(workspace);
        }
        if self.reference == Reference::Redis {
            let compared = self.compared;
            self.exchange_payloads();
            self.compared = compared;
        }
        Ok(())
    }

    fn unit(&mut self) -> Unit {
        let (generator, is_redis) = (&mut self.generator, self.reference == Reference::Redis);
        let mut unit = Unit::default();
        while unit.commands.is_empty() || generator.below(4) == 0 {
            let template = self.templates[generator.below(self.templates.len() as u64) as usize];
            let mut commands = generator.commands(template);
            if let [words] = &mut commands[..]
                && is_redis
            {
                let spec = commands::find(&words[0]).expect("templates have known commands");
                // The cursors of scans differ.
                if generator.below(6) == 0 && !spec.name.ends_with("scan") {
                    generator.mutate(words);
                    // The timeout may have become 0.
                    unit.is_transaction = true;
                }
                if generator.below(8) == 0 {
                    let id = tinykv_lua::script_id(SCRIPTS[generator.below(3) as usize].as_bytes());
                    let name = generator.pick("EVALSHA EVALSHA EVALSHA EVALSHA_RO", ' ');
                    words.splice(0..0, [name.into(), id.to_string().into(), "0".into()]);
                } else if spec.check_arity(words).is_err() {
                    return Unit {
                        commands,
                        ..Unit::default()
                    };
                }
            }
            unit.commands.append(&mut commands);
        }
        unit.is_transaction |= unit.commands.len() > 1;
        unit
    }

    /// Runs a unit, often after stopping it at a random point.
    fn evaluate(&mut self, workspace: &mut Workspace, mut unit: Unit) -> Vec<Bytes> {
        let texts = SCRIPTS.map(Bytes::from);
        let interpreter = &self
            .scripts
            .runner("", if unit.has_script() { &texts } else { &[] });
        let written_bytes = workspace.written_bytes();
        loop {
            let mut budget = Budget::UNLIMITED;
            match self.generator.below(6) {
                0 | 1 => budget.work = self.generator.below(30_000),
                2 => budget.written_bytes = self.generator.below(1_000) as usize,
                _ => {}
            }
            let run = workspace.run(
                &unit,
                Environment {
                    source: &mut self.memory,
                    interpreter,
                    grants: None,
                    budget,
                },
            );
            assert!(unit.may_write() || !run.has_written, "{unit:?}");
            match run.result {
                Ok(result) => {
                    let finds_keys =
                        |words: &Vec<Bytes>| words[0].starts_with(b"SORT") || words[0] == "SCAN";
                    let is_declared = |key| unit.declared_keys().any(|declared| declared == key);
                    assert!(
                        unit.has_script()
                            || unit.commands.iter().any(finds_keys)
                            || run.touched.iter().all(is_declared),
                        "{unit:?}"
                    );
                    return result.replies;
                }
                Err(Stop::NeedsListing(search)) => unit
                    .listings
                    .push((search.clone(), self.memory.list(&search))),
                Err(Stop::Exceeded(_)) if budget != Budget::UNLIMITED => {}
                Err(stop) => panic!("{unit:?}: {stop:?}"),
            }
            assert_eq!(workspace.written_bytes(), written_bytes);
        }
    }

    fn compare(&self, words: &[Bytes], mut frames: [Frame; 2]) -> Result<(), String> {
        let is_script = words[0].starts_with(b"EVALSHA");
        let name = &words[if is_script { 3 } else { 0 }][..];
        for frame in &mut frames {
            frame.normalize(name, self.memory.now.0 as i64);
            // Valkey forgets the order of fields once one has an expiry.
            match (self.reference, name, frame.items()) {
                (Reference::Valkey, b"HGETALL", _) => frame.sort(2),
                (Reference::Valkey, b"HSCAN", [_, page]) => page.sort(1),
                _ => {}
            }
        }
        match frames {
            [ours, theirs] if ours == theirs => Ok(()),
            [ours, theirs] => Err(format!(
                "{words:?}\n    ours: {ours:?}\n  theirs: {theirs:?}"
            )),
        }
    }

    /// Applies a workspace, and checks that the changed trees are whole and have leaked no page.
    fn commit(&mut self, workspace: Workspace) {
        let (bound, changes) = (workspace.written_bytes(), workspace.finish());
        let (mut keys, mut bytes) = (Vec::new(), 0);
        for (key, change) in &changes.keys {
            let records = change
                .pages
                .iter()
                .map(|page| &page.contents)
                .chain([&change.stored]);
            bytes += records
                .map(|record| key.len() + record.as_ref().map_or(0, Bytes::len))
                .sum::<usize>();
            keys.push(key.clone());
        }
        assert!(bytes <= bound && keys.is_sorted());
        self.memory.apply(changes);
        self.memory.sweep();
        for key in keys {
            let reachable = verify(&mut self.memory, &key).expect("the tree is whole");
            assert_eq!(
                reachable.len(),
                self.memory
                    .pages
                    .keys()
                    .filter(|(owner, _)| *owner == key)
                    .count()
            );
        }
    }
}

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

/// Returns whether a unit sorts after it has parsed a float that is out of range. Redis 7.0 then fails
/// the sort, although its elements are valid.
fn sorts_after_range_error(unit: &Unit) -> bool {
    let mut words = unit.commands.iter().flatten();
    words.any(|word| word == "1e400" || word == "1e-400")
        && words.any(|word| word.starts_with(b"SORT"))
}
