//! Fuzz targets for the file decoders. The fuzzer in `tests/fuzz` runs them, and the ordinary tests
//! replay its corpus.
//!
//! Each decoder is protected by a checksum, so random damage does not reach it, but crafted input
//! can. On any input, a decoder must not panic, loop forever, or allocate more than a few times the
//! input size. The targets fix up checksums, which would otherwise reject nearly all input.

#[path = "../../../../tests/fuzz/target.rs"]
mod target;

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use tinykv_env::SimEnv;

use crate::cache::BlockCache;
use crate::changes::Changes;
use crate::codec::{Reader, put_bytes};
use crate::table::fuzz;
use crate::tombstone::Fragments;
use crate::version::{
    FileContext, FileMeta, ManifestState, ObsoleteFiles, TableFile, Version, VersionEdit,
};

pub use target::Target;

/// All fuzz targets of this crate.
pub const TARGETS: [Target; 7] = [
    Target {
        name: "block",
        run: fuzz::block,
        seed: fuzz::block_seed,
    },
    Target {
        name: "footer",
        run: fuzz::footer,
        seed: fuzz::footer_seed,
    },
    Target {
        name: "index",
        run: fuzz::index,
        seed: fuzz::index_seed,
    },
    Target {
        name: "filter",
        run: fuzz::filter,
        seed: fuzz::filter_seed,
    },
    Target {
        name: "properties",
        run: fuzz::properties,
        seed: fuzz::properties_seed,
    },
    Target {
        name: "tombstones",
        run: fuzz_tombstones,
        seed: tombstones_seed,
    },
    Target {
        name: "manifest",
        run: fuzz_manifest,
        seed: manifest_seed,
    },
];

fn fuzz_tombstones(data: &[u8]) {
    if let Ok(fragments) = Fragments::decode(data) {
        assert!(fragments.len() <= data.len());
        assert_eq!(
            Fragments::decode(&fragments.encode()),
            Ok(fragments.clone())
        );
        assert!(fragments.iter().all(|f| f.start < f.end));
    }
}

fn tombstones_seed() -> Vec<u8> {
    let fragments = Fragments::default()
        .with_delete(&"b".into(), &"m".into(), 4)
        .with_delete(&"d".into(), &"z".into(), 9);
    fragments.encode()
}

/// Decodes `data` as a sequence of length-prefixed edits, as in a MANIFEST with valid frames.
fn fuzz_manifest(data: &[u8]) {
    let mut state = ManifestState::default();
    let mut reader = Reader::new(data);
    while let Ok(bytes) = reader.bytes() {
        let Ok(edit) = VersionEdit::decode(bytes) else {
            return;
        };
        assert!(edit.added.len() + edit.removed.len() <= bytes.len());
        assert_eq!(VersionEdit::decode(&edit.encode()).as_ref(), Ok(&edit));
        if state.apply(&edit).is_err() {
            return;
        }
    }
    check_levels(&state);
}

/// Checks that these tables are either rejected or form a version with disjoint sorted levels.
fn check_levels(state: &ManifestState) {
    static DUMMY_CONTEXT: OnceLock<Arc<FileContext>> = OnceLock::new();
    let context = DUMMY_CONTEXT.get_or_init(|| {
        Arc::new(FileContext {
            env: SimEnv::new(1).shared(),
            dir: PathBuf::from("/none"),
            cache: Arc::new(BlockCache::new(0, 4096)),
            obsolete_files: ObsoleteFiles::default(),
            changes: Changes::default(),
        })
    });
    let tables = state.files.values();
    let tables: Vec<(usize, Arc<TableFile>)> = tables
        .map(|(level, meta)| (*level, TableFile::new(meta.clone(), context)))
        .collect();
    let Ok(version) = Version::from_files(0, &tables) else {
        return;
    };
    for (level, tables) in version.levels().filter(|(level, _)| *level > 0) {
        let disjoint = |pair: &[Arc<TableFile>]| {
            let next = &pair[1].meta().range.start;
            pair[0].meta().range.ends_before(next)
        };
        assert!(
            tables.windows(2).all(disjoint),
            "level {level} overlaps itself"
        );
    }
}

fn manifest_seed() -> Vec<u8> {
    let properties = crate::table::Properties {
        smallest: "a".into(),
        largest: "m".into(),
        ..Default::default()
    };
    let meta = |number| FileMeta::from_parts(number, 4096, 7, &properties);
    let mut out = Vec::new();
    for number in 1..5u64 {
        let edit = VersionEdit {
            added: vec![(number as usize, meta(number))],
            removed: (1..number).filter(|n| number == 4 && *n == 2).collect(),
            last_sequence: number * 10,
            next_file: number + 1,
            ..VersionEdit::default()
        };
        put_bytes(&mut out, &edit.encode());
    }
    out
}

#[cfg(test)]
#[test]
fn the_fuzz_corpus_replays_without_failure() {
    for target in &TARGETS {
        target::replay(target);
    }
}
