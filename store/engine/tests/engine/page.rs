//! `docs/embedded.md` says what is so: its program is the example, and its figures are the defaults.

use tinykv_engine::StandaloneOptions;

const PAGE: &str = include_str!("../../../../docs/embedded.md");

#[test]
fn the_documented_program_matches_the_example() {
    let program = include_str!("../../examples/embedded.rs");
    assert!(PAGE.contains(&format!("```rust\n{program}```\n")));
}

#[test]
fn the_documented_defaults_match_the_code() {
    let (normal, small) = (StandaloneOptions::default(), StandaloneOptions::small());
    let size = |bytes: u64| match bytes >> 20 {
        0 => format!("{} KiB", bytes >> 10),
        mebibytes => format!("{mebibytes} MiB"),
    };
    let row = |figure: &dyn Fn(&StandaloneOptions) -> String| {
        format!("| {} | {} |\n", figure(&normal), figure(&small))
    };
    let rows = [
        row(&|options| size(options.batch_bytes_max)),
        row(&|options| size(options.engine.lsm.cache_bytes_max)),
        row(&|options| format!("{} each", size(options.engine.lsm.memtable_bytes_max))),
        row(&|options| {
            let wal = &options.engine.wal;
            let segment = size(wal.segment_bytes.into());
            format!("segments of {segment}, up to {}", wal.segments_max)
        }),
        row(&|options| options.background_threads.to_string()),
    ];
    for row in rows {
        assert!(PAGE.contains(&row), "not on the page: {row}");
    }
    let waiting = normal.engine.lsm.immutable_memtables_max;
    assert_eq!(waiting, small.engine.lsm.immutable_memtables_max);
    assert!(PAGE.contains(&format!("up to {waiting} that are being written")));
}
