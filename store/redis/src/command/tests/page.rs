//! Checks `docs/redis-commands.md` against the command table. `UPDATE_GOLDENFILES=1` regenerates
//! it.

use std::fmt::Write;
use std::path::Path;

use crate::command::table::TABLE;

const HEAD: &str = "\
# Redis commands

The commands that a store serves on its Redis port (`--resp-addr`). Names, options, replies and errors
are those of Redis 7.0; the differences are listed below the table.

";

const DIFFERENCES: &str = "
## Differences from Redis

| where | here |
| --- | --- |
| values | strings of up to 8 MiB; a key has 1 to 65,536 bytes |
| `MULTI`, `MSETNX`, `RENAME`, `RENAMENX`, `COPY` | atomic, even across regions. Before cluster version 4, keys in several regions are refused with `CROSSSLOT`. With `--resp-multi by-region`, `EXEC` is atomic only within each region, unless keys are watched |
| `MULTI` | takes up to 1,024 commands with their keys, 9 MiB together, and only commands on keys, `PING` and `ECHO`; `MSETNX`, `KEYS`, `SCAN`, `RANDOMKEY`, `LCS` and `OBJECT` are refused in it |
| `WATCH` | compares the value and its expiry: a key that was changed and then restored to both counts as unchanged |
| `MSET`, `DEL`, `UNLINK`, `EXISTS`, `MGET`, `TOUCH` | atomic only within each region; `PARTIAL` means that some keys were written and others were not |
| `UNDETERMINED` | this error means that the write may or may not have been applied, or may still be; any other error except `PARTIAL` means that nothing was changed |
| `EVAL`, `EVALSHA` | only the scripts that acquire, release or extend a lock on one key |
| `INCRBYFLOAT` | exact to 17 decimal places; numbers have up to 21 digits before the point |
| `GETEX` | a time out of range is refused even if the key does not exist |
| `SCAN` | returns keys in order, each exactly once. A cursor is valid for an hour on any store |
| `KEYS` | returns keys in order |
| `LCS` | the product of both lengths is at most 4,194,304 |
| `SELECT` | database 0 only; after any other the connection refuses all commands until `SELECT 0` |
| `FLUSHALL`, `FLUSHDB` | refused unless the store was started with `--resp-flush on` |
| `CLIENT TRACKING` | refused: a client's own cache has to be switched off |
| other types than strings | their commands are unknown, and the error says so. `redis-benchmark` tests lists after `SET`, `GET` and `INCR` and stops there: select the supported commands, as in `-t set,get,incr,mset` |
| `INFO` | the keys of `db0` are counted every ten seconds at most; `db0` is left out if that takes longer than half a second |
| clusters that were upgraded | transactions, and all commands implemented as transactions (`GETSET`, `SETRANGE`, `SET` with `GET` and the like), are refused until [cluster version 3](operations.md#restart-or-upgrade) is in force |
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
