//! Tests a cluster's RESP servers at the byte level, without any third-party program.

use std::assert_matches;
use std::collections::BTreeSet;
use std::io;

use tinykv_harness::Node;
use tinykv_harness::resp::{Answer, Connection, command};

use super::{cluster, key};

#[test]
fn any_store_serves_any_key() {
    let cluster = cluster();
    let open = |store: usize| Connection::open(&cluster.resp()[store]).expect("a server");
    let mut servers: Vec<Connection> = (0..3).map(open).collect();
    let mut work = || -> io::Result<()> {
        strings(&mut servers)?;
        numbers(&mut servers)?;
        times(&mut servers[1])?;
        scans(&mut servers)?;
        pipelines(&mut servers[2])?;
        telnet(&mut servers[0])?;
        transactions(&mut servers[1])?;
        watches(&mut servers)?;
        newer_protocol(&mut servers[0])
    };
    if let Err(error) = work() {
        panic!("{error}\n{}", cluster.logs());
    }
    drop(servers);
    refusals(|| open(0)).unwrap_or_else(|error| panic!("{error}\n{}", cluster.logs()));
}

/// Servers that have never been used still find all regions, because their stores know them.
#[test]
fn all_keys_are_served_at_any_server_without_placement() {
    let mut cluster = cluster();
    let addresses = cluster.resp().to_vec();
    let mut work = || -> io::Result<()> {
        let mut server = Connection::open(&addresses[0])?;
        for number in 0..200 {
            assert_eq!(server.call(&["SET", &key(number), "old"])?, Answer::ok());
        }
        cluster.kill(Node::Placement(0))?;
        for address in &addresses[1..] {
            let mut server = Connection::open(address)?;
            for number in 0..200 {
                let key = key(number);
                assert_eq!(server.call(&["GET", &key])?, Answer::bulk("old"));
                assert_eq!(server.call(&["APPEND", &key, ""])?, Answer::Integer(3));
            }
        }
        // The server finds the new leaders after the old ones are killed.
        cluster.kill(Node::Store(0))?;
        let mut server = Connection::open(&addresses[2])?;
        for number in 0..200 {
            let set = ["SET", &key(number), "new"];
            // A command that was in flight to the killed store has an unknown outcome.
            let answer = match server.call(&set)? {
                Answer::Error(error) if error.starts_with("UNDETERMINED") => server.call(&set)?,
                answer => answer,
            };
            assert_eq!(answer, Answer::ok());
        }
        Ok(())
    };
    if let Err(error) = work() {
        panic!("{error}\n{}", cluster.logs());
    }
}

fn strings(servers: &mut [Connection]) -> io::Result<()> {
    for number in 0..200 {
        let (key, value) = (key(number), format!("value {number}"));
        assert_eq!(servers[0].call(&["SET", &key, &value])?, Answer::ok());
        assert_eq!(servers[1].call(&["GET", &key])?, Answer::bulk(&value));
    }
    let some = ["MGET", "k150", "none", "k050", "k150"];
    let expected = ["value 150", "", "value 50", "value 150"].map(|text| match text {
        "" => Answer::Null,
        text => Answer::bulk(text),
    });
    assert_eq!(servers[2].call(&some)?, Answer::Array(expected.to_vec()));
    let pairs = ["MSET", "m1", "1", "k001", "new", "m2", "2", "m1", "last"];
    assert_eq!(servers[2].call(&pairs)?, Answer::ok());
    assert_eq!(servers[0].call(&["GET", "m1"])?, Answer::bulk("last"));
    assert_eq!(
        servers[0].call(&["EXISTS", "m1", "m1", "none", "k100"])?,
        Answer::Integer(3)
    );
    assert_eq!(
        servers[0].call(&["APPEND", "m2", "345"])?,
        Answer::Integer(4)
    );
    assert_eq!(servers[1].call(&["STRLEN", "m2"])?, Answer::Integer(4));
    assert_eq!(servers[1].call(&["SET", "m2", "x", "NX"])?, Answer::Null);
    assert_eq!(servers[1].call(&["SET", "m3", "x", "XX"])?, Answer::Null);
    assert_eq!(servers[1].call(&["SETNX", "m3", "x"])?, Answer::Integer(1));
    let all = ["DEL", "m1", "m2", "m3", "m1", "none"];
    assert_eq!(servers[2].call(&all)?, Answer::Integer(3));
    // A value of the maximum length is accepted, but appending to it fails.
    let long = "v".repeat(8 << 20);
    // On a busy machine such a write can outlast the leader's term. It is safe to repeat.
    let stored = std::iter::repeat_with(|| servers[0].call(&["SET", "long", &long]))
        .take(10)
        .find(|answer| !matches!(answer, Ok(it) if it.is_error("UNDETERMINED")));
    assert_eq!(stored.transpose()?, Some(Answer::ok()));
    assert_eq!(
        servers[1].call(&["STRLEN", "long"])?,
        Answer::Integer(8 << 20)
    );
    let refused = servers[1].call(&["APPEND", "long", "v"])?;
    assert!(
        refused.is_error("ERR string exceeds maximum allowed size"),
        "{refused:?}"
    );
    assert_eq!(servers[1].call(&["DEL", "long"])?, Answer::Integer(1));
    Ok(())
}

fn numbers(servers: &mut [Connection]) -> io::Result<()> {
    for round in 0..9 {
        let sum = servers[round % 3].call(&["INCR", "number"])?;
        assert_eq!(sum, Answer::Integer(round as i64 + 1));
    }
    let server = &mut servers[0];
    assert_eq!(
        server.call(&["DECRBY", "number", "20"])?,
        Answer::Integer(-11)
    );
    assert_eq!(server.call(&["GET", "number"])?, Answer::bulk("-11"));
    assert_eq!(
        server.call(&["SET", "number", "9223372036854775807"])?,
        Answer::ok()
    );
    let over = server.call(&["INCR", "number"])?;
    assert!(
        over.is_error("ERR increment or decrement would overflow"),
        "{over:?}"
    );
    assert_eq!(server.call(&["SET", "number", "ten"])?, Answer::ok());
    let text = server.call(&["INCR", "number"])?;
    assert!(
        text.is_error("ERR value is not an integer or out of range"),
        "{text:?}"
    );
    assert_eq!(server.call(&["DEL", "number"])?, Answer::Integer(1));
    Ok(())
}

fn times(server: &mut Connection) -> io::Result<()> {
    assert_eq!(server.call(&["TTL", "t"])?, Answer::Integer(-2));
    assert_eq!(server.call(&["EXPIRE", "t", "100"])?, Answer::Integer(0));
    assert_eq!(server.call(&["SET", "t", "v"])?, Answer::ok());
    assert_eq!(server.call(&["TTL", "t"])?, Answer::Integer(-1));
    assert_eq!(server.call(&["PERSIST", "t"])?, Answer::Integer(0));
    assert_eq!(server.call(&["EXPIRE", "t", "1000"])?, Answer::Integer(1));
    let left = server.call(&["PTTL", "t"])?;
    assert_matches!(left, Answer::Integer(900_000..=1_000_000));
    assert_eq!(server.call(&["SET", "t", "w", "KEEPTTL"])?, Answer::ok());
    let left = server.call(&["TTL", "t"])?;
    assert_matches!(left, Answer::Integer(900..=1_000));
    assert_eq!(server.call(&["PERSIST", "t"])?, Answer::Integer(1));
    assert_eq!(server.call(&["SET", "t", "x", "PX", "50"])?, Answer::ok());
    while server.call(&["GET", "t"])? != Answer::Null {}
    assert_eq!(server.call(&["EXISTS", "t"])?, Answer::Integer(0));
    assert_eq!(server.call(&["SET", "t", "x"])?, Answer::ok());
    assert_eq!(server.call(&["EXPIRE", "t", "-1"])?, Answer::Integer(1));
    assert_eq!(server.call(&["GET", "t"])?, Answer::Null);
    Ok(())
}

fn scans(servers: &mut [Connection]) -> io::Result<()> {
    let page = |server: &mut Connection, words: &[&str]| match server.call(words)? {
        Answer::Array(parts) => match &parts[..] {
            [Answer::Bulk(cursor), Answer::Array(keys)] => {
                Ok((String::from_utf8_lossy(cursor).into_owned(), keys.clone()))
            }
            other => Err(io::Error::other(format!("{other:?}"))),
        },
        other => Err(io::Error::other(format!("{other:?}"))),
    };
    let (mut cursor, mut seen) = ("0".to_owned(), Vec::new());
    loop {
        let (next, keys) = page(&mut servers[0], &["SCAN", &cursor, "COUNT", "7"])?;
        assert!(keys.len() <= 7, "{keys:?}");
        // Cursors that were stored ahead of their pages are valid on other stores too.
        let (_, elsewhere) = page(&mut servers[1], &["SCAN", &cursor, "COUNT", "1000"])?;
        assert_eq!(seen.len() + elsewhere.len(), 200);
        seen.extend(keys);
        cursor = next;
        if cursor == "0" {
            break;
        }
    }
    let expected: Vec<Answer> = (0..200).map(|number| Answer::bulk(key(number))).collect();
    assert_eq!(seen, expected);
    assert_eq!(servers[1].call(&["DBSIZE"])?, Answer::Integer(200));
    let (next, keys) = page(
        &mut servers[1],
        &["SCAN", "0", "MATCH", "k1[0-1]5", "COUNT", "1000"],
    )?;
    assert_eq!(
        (next.as_str(), keys),
        ("0", vec![Answer::bulk("k105"), Answer::bulk("k115")])
    );
    // Any store can continue a scan from another store's cursor.
    let (given, _) = page(&mut servers[0], &["SCAN", "0"])?;
    for server in servers.iter_mut() {
        let (_, keys) = page(server, &["SCAN", &given, "COUNT", "1"])?;
        assert_eq!(keys, [Answer::bulk(key(10))]);
    }
    let unknown = servers[1].call(&["SCAN", "12345"])?;
    assert!(unknown.is_error("ERR unknown cursor"), "{unknown:?}");
    Ok(())
}

fn pipelines(server: &mut Connection) -> io::Result<()> {
    let mut bytes = Vec::new();
    let mut expected = Vec::new();
    for number in 0..300u32 {
        let (key, value) = (key(number % 50), number.to_string());
        bytes.extend(command(&[b"SET", key.as_bytes(), value.as_bytes()]));
        bytes.extend(command(&[b"GET", key.as_bytes()]));
        bytes.extend(command(&[b"INCR", b"counted"]));
        expected.extend([
            Answer::ok(),
            Answer::bulk(value),
            Answer::Integer(i64::from(number) + 1),
        ]);
        if number % 100 == 99 {
            bytes.extend_from_slice(b"PING\r\nNOSUCH\r\n");
            expected.push(Answer::Simple("PONG".to_owned()));
            let told = "ERR unknown command 'NOSUCH', with args beginning with: ";
            expected.push(Answer::Error(told.to_owned()));
        }
    }
    server.send(&bytes)?;
    for expected in expected {
        assert_eq!(server.read()?, expected);
    }
    assert_eq!(server.call(&["DEL", "counted"])?, Answer::Integer(1));
    Ok(())
}

fn telnet(server: &mut Connection) -> io::Result<()> {
    server.send(b"set greeting \"hello \\x77orld\"\r\n\r\nget greeting\nDEL 'greeting'\r\n")?;
    assert_eq!(server.read()?, Answer::ok());
    assert_eq!(server.read()?, Answer::bulk("hello world"));
    assert_eq!(server.read()?, Answer::Integer(1));
    Ok(())
}

/// Checks `MULTI`, `EXEC` and `DISCARD`, with keys in one region and in two.
fn transactions(server: &mut Connection) -> io::Result<()> {
    let queued = || Answer::Simple("QUEUED".to_owned());
    server.send(
        &[
            command(&[b"MULTI"]),
            command(&[b"INCR", b"k199x"]),
            command(&[b"APPEND", b"k199x", b"0"]),
            command(&[b"EXEC"]),
        ]
        .concat(),
    )?;
    server.send(b"MULTI\r\nINCR k199x\r\nDISCARD\r\nGET k199x\r\n")?;
    server.send(b"MULTI\r\nDEL k199x\r\nINCR k000x\r\nEXEC\r\nEXISTS k199x k000x\r\n")?;
    let done = Answer::Array(vec![Answer::Integer(1), Answer::Integer(2)]);
    for expected in [
        Answer::ok(),
        queued(),
        queued(),
        done,
        Answer::ok(),
        queued(),
        Answer::ok(),
        Answer::bulk("10"),
        Answer::ok(),
        queued(),
        queued(),
    ] {
        assert_eq!(server.read()?, expected);
    }
    let of_two_regions = Answer::Array(vec![Answer::Integer(1), Answer::Integer(1)]);
    assert_eq!(server.read()?, of_two_regions);
    assert_eq!(server.read()?, Answer::Integer(1));
    assert_eq!(
        server.call(&["MSETNX", "k199x", "2", "k000x", "2"])?,
        Answer::Integer(0)
    );
    assert_eq!(
        server.call(&["EXPIRE", "k000x", "1000"])?,
        Answer::Integer(1)
    );
    assert_eq!(server.call(&["RENAME", "k000x", "k199x"])?, Answer::ok());
    assert_eq!(server.call(&["PERSIST", "k199x"])?, Answer::Integer(1));
    assert_eq!(server.call(&["GET", "k000x"])?, Answer::Null);
    assert_eq!(server.call(&["GETDEL", "k199x"])?, Answer::bulk("1"));
    Ok(())
}

/// Checks that a write between `WATCH` and `EXEC` aborts the transaction, even if it only changes
/// the expiry.
fn watches(servers: &mut [Connection]) -> io::Result<()> {
    let [first, second, ..] = servers else {
        return Err(io::Error::other("two servers"));
    };
    for (meanwhile, done) in [
        (&["GET", "w"][..], true),
        (&["SET", "w", "2"], false),
        (&["EXPIRE", "w", "1000"], false),
        (&["DEL", "w"], false),
    ] {
        assert_eq!(first.call(&["SET", "w", "1"])?, Answer::ok());
        assert_eq!(first.call(&["WATCH", "w", "w2"])?, Answer::ok());
        second.call(meanwhile)?;
        assert_eq!(first.call(&["MULTI"])?, Answer::ok());
        first.call(&["SET", "w2", "x"])?;
        let expected = if done {
            Answer::Array(vec![Answer::ok()])
        } else {
            Answer::Null
        };
        assert_eq!(first.call(&["EXEC"])?, expected, "{meanwhile:?}");
        assert_eq!(first.call(&["DEL", "w2"])?, Answer::Integer(done.into()));
    }
    assert_eq!(first.call(&["UNWATCH"])?, Answer::ok());
    first.call(&["DEL", "w"])?;
    Ok(())
}

fn newer_protocol(server: &mut Connection) -> io::Result<()> {
    server.send(&command(&[b"GET", b"none"]))?;
    server.send(&command(&[b"HELLO", b"3", b"SETNAME", b"test"]))?;
    server.send(&command(&[b"GET", b"none"]))?;
    assert_eq!(server.read()?, Answer::Null);
    let Answer::Array(about) = server.read()? else {
        return Err(io::Error::other("HELLO answers with a map"));
    };
    let at = about.iter().position(|it| *it == Answer::bulk("proto"));
    assert_eq!(at.map(|at| &about[at + 1]), Some(&Answer::Integer(3)));
    assert_eq!(server.read()?, Answer::Null);
    assert_eq!(server.call(&["CLIENT", "GETNAME"])?, Answer::bulk("test"));
    let Answer::Bulk(info) = server.call(&["INFO", "server"])? else {
        return Err(io::Error::other("INFO answers with text"));
    };
    let info = String::from_utf8_lossy(&info);
    assert!(info.starts_with("txt:# Server\r\n"), "{info}");
    Ok(())
}

/// Checks that a protocol error closes the offending connection and no other.
fn refusals(open: impl Fn() -> Connection) -> io::Result<()> {
    let mut other = open();
    for (bytes, words) in [
        (&b"*1\r\n$1073741824\r\n"[..], "invalid bulk length"),
        (b"*1073741824\r\n", "invalid multibulk length"),
        (b"*1\r\n:1\r\n", "expected '$', got ':'"),
        (b"get \"a\r\n", "unbalanced quotes in request"),
    ] {
        let mut broken = open();
        broken.send(b"PING\r\n")?;
        broken.send(bytes)?;
        assert_eq!(broken.read()?, Answer::Simple("PONG".to_owned()));
        let told = Answer::Error(format!("ERR Protocol error: {words}"));
        assert_eq!(broken.read()?, told);
        assert!(broken.is_closed()?, "{words}");
    }
    let mut leaving = open();
    assert_eq!(leaving.call(&["QUIT"])?, Answer::ok());
    assert!(leaving.is_closed()?);
    // An oversized value is rejected, and the connection stays open.
    let long = "v".repeat((8 << 20) + 1);
    let answer = other.call(&["SET", "long", &long])?;
    assert!(
        answer.is_error("ERR the value has 8388609 bytes"),
        "{answer:?}"
    );
    for (words, told) in [
        (
            &["GET"][..],
            "ERR wrong number of arguments for 'get' command",
        ),
        (
            &["SET", "a", "b", "EX", "0"],
            "ERR invalid expire time in 'set' command",
        ),
        (&["SET", "a", "b", "SOON"], "ERR syntax error"),
        (&["SET", "", "b"], "ERR the key is empty"),
        (&["FLUSHALL"], "ERR removing all keys is not allowed"),
        (&["SELECT", "16"], "ERR DB index is out of range"),
        (&["SELECT", "0", "0"], "ERR wrong number of arguments"),
    ] {
        let answer = other.call(words)?;
        assert!(answer.is_error(told), "{words:?}: {answer:?}");
    }
    assert_eq!(other.call(&["SELECT", "0"])?, Answer::ok());
    let answer = other.call(&["HELLO", "4"])?;
    assert!(
        answer.is_error("NOPROTO unsupported protocol version"),
        "{answer:?}"
    );
    assert_eq!(other.call(&["PING"])?, Answer::Simple("PONG".to_owned()));
    Ok(())
}

/// Kills a store while another store's server is in use. Every reply must state its command's
/// outcome, replies must stay in order, and the connection must stay open (K7).
#[test]
fn an_undetermined_write_is_reported_and_the_connection_stays_open() {
    let mut cluster = cluster();
    let mut server = Connection::open(&cluster.resp()[0]).expect("a server");
    let (mut told, mut undetermined) = (BTreeSet::new(), 0);
    let mut go = |server: &mut Connection, rounds: usize| {
        for _ in 0..rounds {
            let mut bytes = command(&[b"INCR", b"counter"]);
            bytes.extend_from_slice(&command(&[b"PING", b"behind"]));
            server.send(&bytes).expect("open");
            match server.read().expect("open") {
                Answer::Integer(sum) => assert!(told.insert(sum), "{sum} was told twice"),
                Answer::Error(text) if text.starts_with("UNDETERMINED ") => undetermined += 1,
                Answer::Error(text) => assert!(text.starts_with("TRYAGAIN "), "{text}"),
                other => panic!("{other:?}"),
            }
            assert_eq!(server.read().expect("open"), Answer::bulk("behind"));
        }
    };
    for victim in [1, 2, 1] {
        go(&mut server, 30);
        cluster.kill(Node::Store(victim)).expect("killed");
        go(&mut server, 30);
        cluster.start(Node::Store(victim)).expect("started");
    }
    let sum = loop {
        match server.call(&["GET", "counter"]).expect("open") {
            Answer::Bulk(sum) => break String::from_utf8_lossy(&sum).parse::<i64>(),
            other => assert!(other.is_error("TRYAGAIN "), "{other:?}"),
        }
    };
    let sum = sum.expect("a number");
    assert!(told.last().is_some_and(|last| *last <= sum), "{sum}");
    let (least, most) = (told.len() as i64, told.len() as i64 + undetermined);
    assert!((least..=most).contains(&sum), "{sum} of {least} to {most}");
}

#[test]
fn a_client_may_write_a_long_pipeline_before_it_reads() {
    // Requests and replies both far exceed the kernel's socket buffers.
    const COUNT: usize = 4_000;
    let (cluster, word) = (cluster(), "w".repeat(8_000));
    let echo = command(&[b"ECHO", word.as_bytes()]);
    let work = || -> io::Result<()> {
        let mut server = Connection::open(&cluster.resp()[0])?;
        server.send(&echo.repeat(COUNT))?;
        for _ in 0..COUNT {
            assert_eq!(server.read()?, Answer::bulk(&word));
        }
        // Past the limit, the store discards further commands and sends an error after the pending
        // replies.
        // The kernel's buffers can hold 36 MiB in each direction beyond that limit.
        for _ in 0..7 {
            server.send(&echo.repeat(COUNT))?;
        }
        let last = std::iter::repeat_with(|| server.read())
            .find(|answer| !matches!(answer, Ok(Answer::Bulk(_))))
            .expect("the iterator is endless")?;
        assert!(last.is_error("ERR the pipeline is too long"), "{last:?}");
        assert!(server.is_closed()?);
        Ok(())
    };
    work().unwrap_or_else(|error| panic!("{error}\n{}", cluster.logs()));
}
