//! Checks `docs/redis-commands.md` against the command table. `UPDATE_GOLDENFILES=1` regenerates
//! it.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

use tinykv_types::commands;

use crate::plan::missing;

const HEAD: &str = "\
# Redis commands

A store serves these commands on its Redis port (`--resp-addr`). Names, options, replies and errors
match Redis 7.0, and Redis 7.4 for the expiry of hash fields, except for these [differences](redis-differences.md).
`COMMAND DOCS NAME` describes a command.

";

#[test]
fn the_docs_list_every_command() {
    let mut page = HEAD.to_owned();
    page.push_str("| group | commands |\n| --- | --- |\n");
    let mut specs = Vec::from_iter(commands::all());
    specs.sort_by_key(|spec| spec.name);
    let mut groups: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for spec in specs {
        groups.entry(spec.group).or_default().push(spec.name);
    }
    for (group, names) in groups {
        let names = names.join("`, `").to_ascii_uppercase();
        writeln!(page, "| {group} | `{names}` |").expect("a string takes all");
    }
    page.push_str("\n## Not supported\n\n| feature | commands |\n| --- | --- |\n");
    for (feature, names) in missing::UNSUPPORTED_FEATURES {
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
