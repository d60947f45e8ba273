//! Checks `docs/redis-commands.md` against the command table. `UPDATE_GOLDENFILES=1` regenerates
//! it.

use std::fmt::Write;
use std::path::Path;

use crate::command::{Mode, commands, missing};

const HEAD: &str = "\
# Redis commands

A store serves these commands on its Redis port (`--resp-addr`). Names, options, replies and errors
match Redis 7.0, and Redis 7.4 for the expiry of hash fields, except for the differences below the table.

";

const DIFFERENCES: &str = "
## Differences from Redis

| subject | behaviour |
| --- | --- |
| keys and values | keys of database 0 cannot be empty or begin with `\\xff\\xffredis-db/`, which holds databases 1 to 15; see the [size limits](configuration.md#requests) |
| `MSET`, `DEL`, `UNLINK`, `EXISTS`, `MGET`, `TOUCH` | outside a transaction or script, atomic only within each region, and a long list of keys is processed in parts; the error `PARTIAL` means that only some keys were written |
| `UNDETERMINED` | this error means that the write may or may not be applied. A plain `SET` or `MSET` can return it when a leader changes; other commands on keys are retried for at least 10 s first |
| pipelines | plain `SET`, `MSET` and reads of strings on different keys may take effect in any order |
| blocking pops | keys of several regions are tried region by region, so a later key can win a race. A client that has closed its side of the connection pops nothing. Beyond 2,048 waits on one store, further clients poll once a second |
| `MULTI` | atomic, even [across regions](redis.md#keys-in-several-regions). It has a [size limit](configuration.md#requests), and rejects `AUTH`, `HELLO` and subscriptions. A flush cuts the transaction in two. `SCAN`, `INFO`, `CONFIG`, `PUBSUB` and `SCRIPT` run after the commit |
| `KEYS`, `DBSIZE`, `RANDOMKEY` | not isolated from other clients. In a script or in a transaction that writes, they fail if the matching keys take more than about 16 MiB |
| `WATCH` | a string that was changed and changed back, or a key that was created and removed, counts as unchanged |
| `EVAL` | caches its script on the connected store only |
| `SCRIPT LOAD` | stores the script for all stores, across restarts. At 4,096 scripts or 64 MiB, the older half is removed |
| `SCRIPT KILL` | always returns `NOTBUSY`: a script ends when its budget is spent, and then changes nothing |
| order of elements | a hash of up to 512 fields is returned in insertion order, and a set of up to 512 integers in numeric order. Others come in the order of a hash function |
| `HSCAN`, `SSCAN`, `ZSCAN` | a cursor is valid on any store and never expires; no element is returned twice |
| `MAXLEN ~`, `MINID ~` | remove a multiple of 100 entries, or all; by default at most 10,000 at once |
| `XINFO STREAM`, `OBJECT ENCODING`, `MEMORY USAGE` | the radix tree's figures, the encoding and the size are estimates |
| `SORT` | `ALPHA` compares bytes, without a locale. `BY nosort` returns a set in byte order |
| `RENAME`, `COPY`, `MOVE`, `…STORE` | write the whole collection, so they fail above 64 MiB |
| `ZREMRANGEBY…` | works member by member; remove hundreds of thousands in several commands |
| numbers | hexadecimal floats are refused. A score of `-0` is stored as `0` |
| `INCRBYFLOAT`, `HINCRBYFLOAT` | exact to 17 decimal places, with up to 21 digits before the point |
| `SCAN` | returns keys in order, each exactly once. A cursor is valid for an hour, on any store |
| `KEYS` | returns keys in order. Like `SCAN`, it rejects a pattern that needs more than 67,108,864 steps for one key |
| `RANDOMKEY` | can return every key, but is uniform only below 256 keys |
| `LCS` | the product of both lengths is at most 4,194,304 |
| `FLUSHALL`, `FLUSHDB` | rejected unless the store was started with `--resp-flush on` |
| `CLIENT LIST` | lists the same user's connections to the same store |
| `CLIENT TRACKING` | rejected; disable client-side caching |
| `INFO` | counts the keys at most every ten seconds, and omits them if counting takes over half a second. `expires` and `avg_ttl` are always 0 |
| [cluster versions](operations.md#cluster-versions) below 6 | only strings in database 0, transactions of up to 1,024 operations, and the scripts that acquire, release and extend a lock |

## Lua

Scripts run on Lua 5.1 with `cjson`, `cmsgpack`, `struct` and `bit`.

| subject | behaviour |
| --- | --- |
| text | at most 1 MiB, with at most 20,000 of the words `and`, `or`, `else`, `elseif` and `break` |
| work and memory | about 200 million instructions and 64 MiB. Beyond either, the script changes nothing, and `pcall` cannot catch the error |
| nesting | 128 levels in a reply, 1,000 in `cjson` and `cmsgpack`, and 100 for `pcall` and other callbacks |
| commands | time stands still, `PUBLISH` returns 0, `SCAN` returns all matches at once, and `INFO` has only the version, mode and role. Flushes, `PUBSUB` and `COMMAND` are refused |
| missing | `load`, `loadstring`, `string.dump`, `coroutine`, `getfenv`, `setfenv`, `newproxy` and weak tables |
| without effect | `redis.log`, `redis.set_repl`, and all shebang flags except `no-writes`. `collectgarbage` only reports the memory in use |
| state | each run starts with the default `cjson` settings and a new seed for `math.random` |
| `xpcall` | its handler runs after the stack is unwound |
";

#[test]
fn the_page_has_every_command() {
    let mut page = HEAD.to_owned();
    page.push_str("| command | group | what it does |\n| --- | --- | --- |\n");
    let mut specs = commands::all(Mode::Units);
    specs.sort_by_key(|spec| spec.name);
    for spec in specs {
        let summary = spec.summary.replace('|', "\\|");
        let name = spec.name.to_ascii_uppercase();
        writeln!(page, "| `{name}` | {} | {summary} |", spec.group).expect("a string takes all");
    }
    page.push_str(DIFFERENCES);
    page.push_str("\n## Not supported\n\n| feature | commands |\n| --- | --- |\n");
    for (feature, names) in missing::MISSING {
        let names = names.to_ascii_uppercase().replace(' ', "`, `");
        writeln!(page, "| {feature} | `{names}` |").expect("a string takes all");
    }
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
