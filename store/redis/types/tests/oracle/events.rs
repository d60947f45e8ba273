//! Compares the events of each key with the keyspace notifications of a real server.

use std::collections::BTreeMap;
use std::io::{BufReader, Write};
use std::os::unix::net::UnixStream;

use tinykv_keys::Database;
use tinykv_types::workspace::Workspace;

use crate::frame::Frame;
use crate::server::Server;
use crate::{COMMANDS, Oracle, Reference, setting, sorts_after_range_error};

/// The names of the events in order, by keyspace channel.
type Events = BTreeMap<String, Vec<String>>;

#[test]
fn events_agree_with_redis() {
    let Some(mut server) = Server::start("redis-server", "7.0") else {
        return;
    };
    server.call(&["CONFIG", "SET", "notify-keyspace-events", "KA"]);
    let mut subscriber = server.connect();
    writeln!(subscriber.get_mut(), "PSUBSCRIBE __keyspace@*").expect("the server reads");
    Frame::read(&mut subscriber);
    let (mut oracle, mut differences) =
        (Oracle::new(Reference::Redis, server, COMMANDS), Vec::new());
    while oracle.compared < setting("TINYKV_ORACLE_COMMANDS", 4_000) {
        let unit = oracle.unit();
        if sorts_after_range_error(&unit) {
            continue;
        }
        oracle.compared += unit.commands.len() as u64;
        let mut workspace = Workspace::new(oracle.memory.now, oracle.compared, 64);
        oracle.evaluate(&mut workspace, unit.clone());
        let (changes, mut ours) = (workspace.finish(), Events::new());
        for (raw_key, change) in &changes.keys {
            let (database, key) = Database::of(raw_key).expect("a key of a database");
            let names = text(&change.events)
                .split_terminator(' ')
                .map(str::to_owned)
                .collect();
            ours.insert(format!("__keyspace@{database}__:{}", text(key)), names);
        }
        oracle.memory.apply(changes);
        // Parsing a valid float clears the range error of an earlier unit.
        oracle.server.call(&["ZADD", "absent", "XX", "1", "a"]);
        oracle.server.run(&unit);
        let [ours, theirs] = [ours, received(&mut subscriber)].map(normalize);
        if ours != theirs {
            differences.push(format!(
                "{:?}\n    ours: {ours:?}\n  theirs: {theirs:?}",
                unit.commands
            ));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

/// Returns the events that the server has sent so far.
fn received(subscriber: &mut BufReader<UnixStream>) -> Events {
    writeln!(subscriber.get_mut(), "PING").expect("the server reads");
    let mut events = Events::new();
    while let [_, _, Frame::Bulk(channel), Frame::Bulk(name)] = Frame::read(subscriber).items() {
        events.entry(text(channel)).or_default().push(text(name));
    }
    events
}

/// Removes the events that differ if their command changes nothing, and merges those of an `MSET` that
/// repeats a key.
fn normalize(mut events: Events) -> Events {
    events.retain(|_, names| {
        names.retain(|name| !["ltrim", "setbit"].contains(&name.as_str()));
        names.dedup_by(|later, earlier| later == earlier && later == "set");
        !names.is_empty()
    });
    events
}

fn text(bytes: &[u8]) -> String {
    bytes.escape_ascii().to_string()
}
