//! Sends each Redis command, with its repeated parts at their most numerous and most lopsided, to a store
//! with 128 MiB of memory. The store must stay within 1.5 times that, and keep answering.
//!
//! By default a slice of the forms runs. `TINYKV_TEST_LIMITS=all` runs all, and a list such as `del,mset`
//! those of some commands. `TINYKV_TEST_LIMITS_SEED` changes the numbers and lengths of the parts.

mod damage;
mod forms;
mod store;

use std::collections::BTreeSet;
use std::time::Duration;

use nix::sys::signal::Signal;
use tinykv_env::Prng;
use tinykv_harness::resp::{Answer, Connection, command};
use tinykv_harness::{Cluster, Node};
use tinykv_types::commands;

use crate::binary;
use forms::{ARGUMENTS_MAX, Form, Shape};
use store::{BUDGET_BYTES, Outcome, Store};

/// Maximum processor time for one form in a development build: twice that of `EXISTS`, the slowest.
const CPU_MAX: Duration = Duration::from_secs(60);

/// The forms and shapes that run by default.
const SLICE: [(&str, Shape); 8] = [
    ("command list filterby pattern P", Shape::Long),
    ("config get ( P )", Shape::Long),
    ("command info ( xinfo )", Shape::Numerous),
    ("info ( V )", Shape::Long),
    ("client setinfo lib-name V", Shape::Long),
    ("msetnx ( K V )", Shape::Lopsided),
    ("subscribe ( same )", Shape::Numerous),
    ("multi ; 50000( command ; ) exec", Shape::Numerous),
];

#[test]
fn every_command_has_a_form() {
    let forms = forms::all();
    let names = BTreeSet::from_iter(forms.iter().map(Form::name));
    assert_eq!(names, commands::all().map(|it| it.name).collect());
    for (text, shape) in SLICE {
        let is_listed = |it: &Form| it.text == text && it.shapes().contains(&shape);
        assert!(forms.iter().any(is_listed), "{text}");
    }
}

#[test]
fn no_command_takes_a_store_far_beyond_its_memory() {
    let chosen = std::env::var("TINYKV_TEST_LIMITS").ok();
    let seed =
        std::env::var("TINYKV_TEST_LIMITS_SEED").map_or(1, |it| it.parse().expect("a number"));
    let (store, mut seeds, mut faults) = (Store::start(), Prng::new(seed), Vec::new());
    for form in forms::all() {
        for &shape in form.shapes() {
            // Each case has the same random numbers, whichever others run.
            let mut random = seeds.fork();
            let is_chosen = match chosen.as_deref() {
                None => SLICE.contains(&(form.text.as_str(), shape)),
                Some(names) => names.split(',').any(|it| it == "all" || it == form.name()),
            };
            if !is_chosen {
                continue;
            }
            store.create_fixtures(&form.text);
            let outcome = store.measure(&form.encode(shape, &mut random));
            let line = format!(
                "{} MiB, {} ms: {}: {shape:?}: {}",
                outcome.peak_bytes >> 20,
                outcome.cpu.as_millis(),
                form.text,
                outcome.error.as_deref().unwrap_or("served")
            );
            println!("{line}");
            faults.extend(find_fault(&form, shape, &outcome).map(|it| format!("{it}: {line}")));
            // The store still serves writes, and the next case begins without keys.
            assert_eq!(store.ask(&["FLUSHALL"]), Answer::ok());
        }
    }
    assert!(faults.is_empty(), "seed {seed}:\n{}", faults.join("\n"));
}

fn find_fault(form: &Form, shape: Shape, outcome: &Outcome) -> Option<&'static str> {
    let error = outcome.error.as_deref().unwrap_or_default();
    let is_malformed =
        error.contains("syntax error") || error.contains("wrong number of arguments");
    if outcome.peak_bytes > BUDGET_BYTES / 2 * 3 {
        Some("too much memory")
    } else if outcome.cpu > CPU_MAX {
        Some("too much processor time")
    } else if !outcome.is_answered && form.name() != "quit" {
        Some("the connection ended")
    } else if is_malformed != form.is_malformed && shape == Shape::Numerous {
        Some("the form does not reach the command's work")
    } else {
        None
    }
}

#[test]
fn too_many_arguments_are_refused_by_their_number_and_the_connection_stays_open() {
    let store = Store::start();
    let mut client = store.connect();
    for count in [ARGUMENTS_MAX + 1, 1_100_000] {
        let keys = "$1\r\nk\r\n".repeat(count - 1);
        let del = format!("*{count}\r\n$3\r\nDEL\r\n{keys}");
        client.send(del.as_bytes()).expect("it is read");
        let refusal = format!(
            "ERR the command has {count} arguments, and this store's --memory allows {ARGUMENTS_MAX}"
        );
        let reply = client.read().expect("a reply");
        assert!(reply.is_error(&refusal), "{reply:?}");
    }
    assert_eq!(
        client.call(&["DEL", "k"]).expect("a reply"),
        Answer::Integer(0)
    );
}

#[test]
fn a_large_command_is_refused_while_other_connections_overdraw_the_memory() {
    let (store, value) = (Store::start(), vec![b'v'; 8 << 20]);
    let [mut holder, mut other] = [store.connect(), store.connect()];
    let held = command(&[b"PING", &value, &value, &value, b"last"]);
    let (most, rest) = held.split_at(held.len() - 1);
    holder.send(most).expect("it is read");
    let echo = command(&[b"ECHO", &value[..2 << 20]]);
    let mut ask = || {
        other
            .send(&echo)
            .and_then(|()| other.read())
            .expect("a reply")
    };
    // The socket's buffers may still have a part of the held command.
    assert!((0..10).any(|_| ask().is_error("TRYAGAIN the commands of all connections")));
    assert_eq!(store.ask(&["SET", "small", "1"]), Answer::ok());
    holder.send(rest).expect("it is read");
    assert!(holder.read().expect("a reply").is_error("ERR wrong number"));
    assert!(ask() == Answer::bulk(&value[..2 << 20]));
}

#[test]
fn a_read_that_is_too_large_to_be_atomic_is_refused_whole() {
    let store = Store::start();
    let keys = Vec::from_iter((0..ARGUMENTS_MAX - 1).map(|it| it.to_string()));
    let words = Vec::from_iter(
        ["EXISTS"]
            .into_iter()
            .chain(keys.iter().map(String::as_str)),
    );
    let reply = store.connect().call(&words).expect("a reply");
    assert!(
        reply.is_error("ERR the store refuses: the call needs more than"),
        "{reply:?}"
    );
}

#[test]
fn a_read_is_given_up_after_its_client_has_closed_the_connection() {
    let mut cluster = Cluster::new(binary(), 1, 3).expect("a plan");
    cluster.start_stores(3);
    let mut client = Connection::open(&cluster.resp()[0]).expect("the store listens");
    // Without a majority, the read would wait until its deadline.
    for node in [Node::Store(1), Node::Store(2)] {
        cluster.signal(node, Signal::SIGSTOP).expect("it runs");
    }
    client.send(b"EXISTS a z\r\n").expect("it is read");
    client.end_input().expect("it is open");
    let reply = client.read().expect("a reply");
    assert!(
        reply.is_error("TRYAGAIN the read was given up"),
        "{reply:?}"
    );
}
