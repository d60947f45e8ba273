//! Checks access to every Redis command for every kind of caller (P1).

use super::callers::Rank::{self, Administrator, Reader, Stranger, User, Writer};
use super::callers::{Outcome, exchange};
use super::{PASSWORD, Secured, repository};

/// The commands, grouped by required rank. Commas separate rows, and semicolons separate the
/// commands of one row. `SOURCE` and `DIGEST` are placeholders for a script.
const TABLE: &[(Rank, &str)] = &[
    (
        User,
        "ping, echo x, hello 2, select 0, client id, acl whoami, time, info, command count, config get x, \
     unwatch, multi; discard, script load SOURCE, auth too many words",
    ),
    (
        Reader,
        "get a/1, mget a/1 a/2, strlen a/1, getrange a/1 0 1, substr a/1 0 1, lcs a/1 a/2, exists a/1, \
     touch a/1, ttl a/1, pttl a/1, expiretime a/1, pexpiretime a/1, type a/1, scan 0 match a/*, keys a/*, \
     object encoding a/1, memory usage a/1, watch a/1; unwatch, multi; get a/1; exec",
    ),
    (
        Writer,
        "set a/1 1, mset a/1 1 a/2 2, incr a/1, decr a/1, incrby a/1 1, decrby a/1 1, append a/1 1, \
     setnx a/1 1, setex a/1 9 1, psetex a/1 9 1, getset a/1 1, getdel a/1, getex a/1 ex 9, setrange a/1 0 1, \
     incrbyfloat a/1 1, msetnx a/1 1, del a/1, unlink a/1, expire a/1 9, pexpire a/1 9, expireat a/1 9, \
     pexpireat a/1 9, persist a/1, rename a/1 a/2, renamenx a/1 a/2, copy a/1 a/2, multi; set a/1 1; exec, \
     eval SOURCE 1 a/1 x, evalsha DIGEST 1 a/1 x",
    ),
    (
        Administrator,
        "scan 0, scan 0 match a*, scan 0 match [ab]/*, keys *, randomkey, dbsize, flushdb, flushall, \
     mget a/1 b/1, mset a/1 1 b/1 1, lcs a/1 b/1, rename a/1 b/1, copy b/1 a/1, multi; get a/1; get b/1; exec",
    ),
    (Stranger, "reset, quit"),
];

const SOURCE: &str = r#""if redis.call('get',KEYS[1]) == ARGV[1] then return redis.call('del',KEYS[1]) else return 0 end""#;

pub(super) fn rows() -> impl Iterator<Item = (Rank, &'static str)> {
    TABLE
        .iter()
        .flat_map(|(need, rows)| rows.split(", ").map(|row| (*need, row)))
}

/// Uses the list in `docs/redis-commands.md`, which a test in `tinykv-redis` keeps in sync with the
/// command table.
#[test]
fn every_command_is_in_the_access_table() {
    let page = std::fs::read_to_string(repository("docs/redis-commands.md")).expect("the page");
    let table = page.lines().skip_while(|line| !line.starts_with('|'));
    let names: Vec<&str> = table
        .take_while(|line| line.starts_with('|'))
        .flat_map(|line| line.split('`').skip(1).step_by(2))
        .collect();
    assert!(names.len() > 200, "{names:?}");
    for name in names {
        let mut sent = rows()
            .chain(super::redis_types::rows())
            .flat_map(|(_, row)| row.split("; "))
            .filter_map(|it| it.split(' ').next());
        assert!(
            sent.any(|it| it.eq_ignore_ascii_case(name)),
            "{name} has no row"
        );
    }
}

#[test]
fn every_command_needs_the_grant_that_its_flags_imply() {
    for spec in tinykv_types::commands::all() {
        let least = match spec.flags {
            flags if flags.contains(&"write") => Writer,
            flags if flags.contains(&"readonly") => Reader,
            _ => continue,
        };
        let mut rows = rows().chain(super::redis_types::rows());
        assert!(
            rows.any(|(need, row)| need >= least && row.split(' ').next() == Some(spec.name)),
            "{} has no row that needs its grant",
            spec.name
        );
    }
}

#[tokio::test]
async fn each_command_is_served_or_refused_as_the_table_says() {
    let secured = Secured::running().await;
    let address = &secured.cluster.resp()[0];
    let loaded = exchange(
        &secured.certificate("admin"),
        address,
        &format!("script load {SOURCE}\r\nquit\r\n"),
    )
    .await;
    let digest = loaded.lines().nth(1).expect("a digest");
    for caller in secured.callers().await {
        let login = caller
            .login
            .map(|(user, password)| format!("auth {user} \"{password}\"\r\n"))
            .unwrap_or_default();
        // A wrong password delays the next login, so send all rows on one connection after a single
        // attempt.
        let all = rows()
            .filter(|row| row.0 > Stranger)
            .map(|row| row.1)
            .collect::<Vec<_>>()
            .join("; ");
        let rows = if caller.login.is_some() && caller.rank == Stranger {
            vec![(User, &*all), (Stranger, "reset")]
        } else {
            rows().collect()
        };
        for (need, row) in rows {
            let commands = row
                .replace("; ", "\r\n")
                .replace("SOURCE", SOURCE)
                .replace("DIGEST", digest);
            let answers = exchange(
                &caller.credentials,
                address,
                &format!("{login}{commands}\r\nquit\r\n"),
            )
            .await;
            let outcome = match answers.matches("-NOAUTH").count() {
                0 if answers.is_empty() => Outcome::Disconnected,
                0 if answers.contains("-NOPERM") => Outcome::Forbidden,
                0 => Outcome::Served,
                count if count == commands.lines().count() => Outcome::Unauthenticated,
                _ => panic!("{row} by {}: {answers}", caller.name),
            };
            assert_eq!(
                outcome,
                caller.expects(need),
                "{row} by {}: {answers}",
                caller.name
            );
        }
    }

    let anonymous = tinykv_client::Credentials::certificate(secured.tls());
    let hello = format!(
        "hello 3 setname auth auth reader \"{PASSWORD}\"\r\nacl whoami\r\nreset\r\nget a/1\r\nquit\r\n"
    );
    let answers = exchange(&anonymous, address, &hello).await;
    assert!(
        answers.ends_with("reader\r\n+RESET\r\n-NOAUTH Authentication required.\r\n+OK\r\n"),
        "{answers}"
    );
}
