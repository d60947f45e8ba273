//! Checks `docs/redis-commands.md` against the command table. `UPDATE_GOLDENFILES=1` regenerates
//! it.

use std::fmt::Write;
use std::path::Path;

use crate::command::table::TABLE;

const HEAD: &str = "\
# Redis commands

A store serves these commands on its Redis port (`--resp-addr`). Names, options, replies and errors
match Redis 7.0, except for the differences below the table.

";

const DIFFERENCES: &str = "
## Differences from Redis

| subject | behaviour |
| --- | --- |
| keys and values | values are strings, and keys cannot be empty; see the [size limits](configuration.md#requests) |
| `MULTI`, `MSETNX`, `RENAME`, `RENAMENX`, `COPY` | atomic, even across regions ([raw transactions](clients.md#raw-transactions)). With `--resp-multi by-region`, `EXEC` is atomic only within each region, unless keys are watched |
| `MULTI` | accepts only commands on keys, `PING` and `ECHO`, up to a [limit](configuration.md#requests); rejects `MSETNX`, `KEYS`, `SCAN`, `RANDOMKEY`, `LCS` and `OBJECT` |
| `WATCH` | compares the value and its expiry, so a key that was changed and changed back counts as unchanged |
| `MSET`, `DEL`, `UNLINK`, `EXISTS`, `MGET`, `TOUCH` | atomic only within each region; the error `PARTIAL` means that only some keys were written |
| `UNDETERMINED` | this error means that the write may or may not be applied; any other error except `PARTIAL` means that nothing was changed |
| `EVAL`, `EVALSHA` | run only the scripts that acquire, release and extend a lock on one key |
| `INCRBYFLOAT` | exact to 17 decimal places, with up to 21 digits before the point |
| `GETEX` | rejects a time out of range even if the key does not exist |
| `SCAN` | returns keys in order, each exactly once. A cursor is valid for an hour, on any store |
| `KEYS` | returns keys in order |
| `LCS` | the product of both lengths is at most 4,194,304 |
| `SELECT` | database 0 only; after selecting another, the connection rejects all commands until `SELECT 0` |
| `FLUSHALL`, `FLUSHDB` | rejected unless the store was started with `--resp-flush on` |
| `CLIENT TRACKING` | rejected; disable client-side caching |
| types other than strings | their commands return an error that names the missing type. `redis-benchmark` stops at its list tests, so select the supported ones: `-t set,get,incr,mset` |
| `INFO` | counts the keys of `db0` at most every ten seconds, and omits `db0` if counting takes over half a second |
| upgraded clusters | `EXEC` and some other commands depend on the [cluster version](operations.md#cluster-versions) |
";

#[test]
fn the_page_has_every_command() {
    let mut page = HEAD.to_owned();
    page.push_str("| command | group | what it does |\n| --- | --- | --- |\n");
    let mut specs: Vec<_> = TABLE.iter().collect();
    specs.sort_by_key(|spec| spec.name);
    for spec in specs {
        let summary = spec.summary.replace('|', "\\|");
        let name = spec.name.to_ascii_uppercase();
        writeln!(page, "| `{name}` | {} | {summary} |", spec.group).expect("a string takes all");
    }
    page.push_str(DIFFERENCES);
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/redis-commands.md");
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        std::fs::write(&path, &page).expect("the docs can be written");
    }
    let written = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(
        written == page,
        "docs/redis-commands.md is outdated: run this test with UPDATE_GOLDENFILES=1"
    );
}
