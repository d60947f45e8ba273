//! The cost of every command at two sizes, against the complexity that Redis documents.

use std::collections::BTreeSet;

use tinykv_command::effects::PageId;
use tinykv_command::value::StoredValue;

use super::*;
use crate::source::{Unavailable, ValuePart};

/// The smaller number of elements.
const SIZE: u64 = 30;

/// The ratio of the two sizes.
const SCALE: u64 = 100;

/// The size of a page. It is small, so that the smaller collections have several pages too.
const SMALL_PAGE_BYTES: usize = 128;

/// The factor by which a logarithmic cost may grow. A tree of one level gets up to four more.
const DEPTH_FACTOR: u64 = 5;

/// The keys for which `ANY` stands.
const TYPES: [&str; 6] = ["string", "list", "set", "hash", "zset", "stream"];

/// A command from `complexity.txt`, which describes the fields.
struct Case {
    command: String,
    growth: Growth,
    exception: Option<&'static str>,
}

/// The factors by which reads and writes may grow, besides [`DEPTH_FACTOR`].
#[derive(Clone, Copy)]
struct Growth {
    reads: u64,
    writes: u64,
}

impl Growth {
    const LOGARITHMIC: Growth = Growth {
        reads: 1,
        writes: 1,
    };
    const LINEAR_READS: Growth = Growth {
        reads: SCALE,
        writes: 1,
    };
    const LINEAR: Growth = Growth {
        reads: SCALE,
        writes: SCALE,
    };
}

#[derive(Clone, Copy, Debug, Default)]
struct Traffic {
    records: u64,
    bytes: u64,
}

#[derive(Debug)]
struct Cost {
    read: Traffic,
    written: Traffic,
    work: u64,
}

/// A source that counts whole records, as an engine reads them.
struct Counter<'a>(&'a mut Memory, Traffic);

impl Case {
    fn name(&self) -> &str {
        self.command.split(' ').next().expect("a name")
    }
}

impl Traffic {
    fn add(&mut self, contents: Option<&Bytes>) {
        self.records += 1;
        self.bytes += contents.map_or(0, |it| it.len() as u64);
    }

    fn is_within(self, small: Traffic, factor: u64) -> bool {
        // The smaller size's pages may happen to be nearly empty.
        let bytes = small.bytes.max(small.records * SMALL_PAGE_BYTES as u64);
        self.records <= factor * small.records && self.bytes <= factor * bytes
    }
}

impl Cost {
    fn is_within(&self, small: &Cost, growth: Growth) -> bool {
        let Growth { reads, writes } = growth;
        self.read.is_within(small.read, reads * DEPTH_FACTOR)
            && self.written.is_within(small.written, writes * DEPTH_FACTOR)
            && self.work <= small.work * reads * DEPTH_FACTOR
    }
}

impl Source for Counter<'_> {
    fn value(&mut self, key: &Bytes, _: ValuePart) -> Result<Option<StoredValue>, Unavailable> {
        let value = self.0.value(key, ValuePart::Payload)?;
        self.1.add(value.as_ref().map(|it| &it.payload));
        Ok(value)
    }

    fn page(&mut self, key: &Bytes, id: PageId) -> Result<Option<Bytes>, Unavailable> {
        let page = self.0.page(key, id)?;
        self.1.add(page.as_ref());
        Ok(page)
    }
}

fn cases() -> Vec<Case> {
    let mut cases = Vec::new();
    let mut growth = Growth::LOGARITHMIC;
    for line in include_str!("complexity.txt").lines() {
        match line {
            _ if line.is_empty() || line.starts_with('#') => {}
            "[logarithmic]" => growth = Growth::LOGARITHMIC,
            "[linear reads]" => growth = Growth::LINEAR_READS,
            "[linear]" => growth = Growth::LINEAR,
            _ => {
                let (exception, commands) = line.split_once(": ").unzip();
                for command in commands.unwrap_or(line).split("; ") {
                    let all = BTreeSet::from(TYPES.map(|key| command.replace("ANY", key)));
                    cases.extend(all.into_iter().map(|command| Case {
                        command,
                        growth,
                        exception,
                    }));
                }
            }
        }
    }
    cases
}

/// Returns the keys that `complexity.txt` describes.
fn records(size: u64) -> Memory {
    let mut store = Store {
        budget: Budget::UNLIMITED,
        ..Store::new(SMALL_PAGE_BYTES)
    };
    let text = "x".repeat(size as usize * 80);
    for (first, repeated) in [
        (
            &*format!("SET whole {text}; APPEND string {text}; SET number 1; SADD few m1 m2"),
            "",
        ),
        ("MSET", " key:# v"),
        ("RPUSH list", " m#"),
        ("SADD set", " m#"),
        (
            &(0..2_000).fold("PFADD counter".to_owned(), |text, it| {
                format!("{text} {it}")
            }),
            " m#",
        ),
        ("HSET hash", " m# #"),
        ("ZADD zset", " # m#"),
        ("ZADD names", " 0 m#"),
        ("GEOADD places", " #e-2 1 m#"),
        (
            "COPY hash expiring; COPY hash expired; HSET expired kept 1",
            "",
        ),
        (&format!("HEXPIRE expiring 99 FIELDS {size}"), " m#"),
        (&format!("HPEXPIRE expired 1 FIELDS {size}"), " m#"),
        (
            "XGROUP CREATE stream g 0 MKSTREAM; XGROUP CREATE stream new 0",
            "; XADD stream # f v",
        ),
        (
            &format!(
                "XREADGROUP GROUP g busy COUNT {} STREAMS stream >",
                size - 2
            ),
            "",
        ),
        ("XREADGROUP GROUP g calm COUNT 1 STREAMS stream >", ""),
        (
            "XADD crowd 1 f v; XGROUP CREATE crowd g 0",
            "; XGROUP CREATECONSUMER crowd g c#",
        ),
        ("XADD groups 1 f v", "; XGROUP CREATE groups g# 0"),
        (&TYPES.map(|key| format!("EXPIRE {key} 99")).join("; "), ""),
    ] {
        let rest = String::from_iter((1..=size).map(|it| repeated.replace('#', &it.to_string())));
        assert!(
            !store.say(&format!("{first}{rest}")).contains("ERR"),
            "{first}"
        );
    }
    store.memory.now.0 += 10;
    store.memory
}

/// Runs a command without applying its changes.
fn measure(memory: &mut Memory, size: u64, command: &str) -> Cost {
    let mut unit = unit(
        &command
            .replace("MID", &(size / 2).to_string())
            .replace("SHA1", &"0".repeat(40)),
    );
    for word in &mut unit.commands[0] {
        if let Some(key) = word.strip_prefix(b"DUMP:") {
            let mut store = Store {
                memory: memory.clone(),
                ..Store::new(SMALL_PAGE_BYTES)
            };
            *word = store.dump(&String::from_utf8_lossy(key));
        }
    }
    let mut workspace = Workspace::new(memory.now, u64::MAX, SMALL_PAGE_BYTES);
    let mut source = Counter(memory, Traffic::default());
    let run = loop {
        let environment = Environment {
            source: &mut source,
            interpreter: &Relay,
            grants: None,
            budget: Budget::UNLIMITED,
        };
        let run = workspace.run(&unit, environment);
        let Err(Stop::NeedsListing(search)) = run.result else {
            break run;
        };
        let keys = source.0.list(&search);
        keys.iter().for_each(|key| source.1.add(Some(key)));
        unit.listings.push((search, keys));
    };
    let result = run.result.expect(command);
    assert!(
        result.ending == Ending::Done && !result.replies[0].starts_with(b"-"),
        "{command}: {result:?}"
    );
    let mut written = Traffic::default();
    for (_, change) in workspace.finish().keys {
        written.add(change.stored.as_ref());
        change
            .pages
            .iter()
            .for_each(|page| written.add(page.contents.as_ref()));
    }
    Cost {
        read: source.1,
        written,
        work: run.work,
    }
}

#[test]
fn costs_grow_as_redis_documents() {
    let mut sizes = [SIZE, SIZE * SCALE].map(|size| (records(size), size));
    let (mut problems, mut writers) = (Vec::new(), BTreeSet::new());
    for case in cases() {
        let [small, large] = sizes
            .each_mut()
            .map(|(memory, size)| measure(memory, *size, &case.command));
        if large.written.records > 0 {
            writers.insert(case.name().to_lowercase());
        }
        let problem = match (large.is_within(&small, case.growth), case.exception) {
            (true, None) => continue,
            (true, Some(_)) => "is no exception",
            (false, Some(_)) if large.is_within(&small, Growth::LINEAR) => continue,
            (false, _) => "grows too fast",
        };
        problems.push(format!("{} {problem}: {small:?}, {large:?}", case.command));
    }
    for spec in commands::of_units().filter(|spec| spec.flags.contains(&"write")) {
        if !writers.contains(spec.name) {
            problems.push(format!("no case of {} writes", spec.name));
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn every_command_and_subcommand_has_a_case() {
    let cases = Vec::from_iter(cases().iter().map(|it| it.command.to_lowercase() + " "));
    for spec in commands::of_units() {
        let subcommands = commands::table::subcommands(spec.name).iter();
        // `OBJECT FREQ` always fails.
        let subcommands = subcommands.filter(|(name, _)| !["help", "freq"].contains(name));
        let starts = subcommands.map(|(name, _)| format!("{} {name} ", spec.name));
        for start in starts.chain([format!("{} ", spec.name)]) {
            assert!(
                cases.iter().any(|it| it.starts_with(&start)),
                "add {start}to complexity.txt"
            );
        }
    }
}

#[test]
fn the_docs_list_exactly_the_exceptions() {
    let page = include_str!("../../../../../../docs/redis-differences.md");
    let section = page.split("\n## ").find(|it| it.starts_with("Costs\n"));
    let mut listed = BTreeSet::new();
    for row in section.expect("the page has the section").lines() {
        if let ["", subject, names, ..] = Vec::from_iter(row.split('|'))[..] {
            listed.extend(
                names
                    .split('`')
                    .skip(1)
                    .step_by(2)
                    .map(|name| (subject.trim(), name)),
            );
        }
    }
    let cases = cases();
    let exceptions = cases
        .iter()
        .filter_map(|it| Some((it.exception?, it.name())));
    assert_eq!(listed, exceptions.collect());
}
