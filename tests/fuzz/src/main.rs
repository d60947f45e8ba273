//! libFuzzer targets for the decoders of a store's files, of RDB and of unauthenticated network input.
//!
//! `./run TARGET SECONDS` (in this folder) builds the fuzzer and runs one target on its corpus. The
//! ordinary tests of `tinykv-wal` and `tinykv-lsm` replay the corpora. `TINYKV_FUZZ_TARGET` selects
//! the target, and `TINYKV_FUZZ_SEED` names a file to write its seed input to.

#![no_main]

mod rdb;
mod unauthenticated;

// These modules are included by path, because their crates would add the whole network stack to
// this build.
#[expect(dead_code, reason = "only operators' own files reach `hosts`")]
#[path = "../../../proto/tls/src/certificate.rs"]
mod certificate;
#[path = "../../../store/redis/src/protocol/inline.rs"]
mod inline;
#[expect(dead_code, reason = "only a lack of memory abandons a command")]
#[path = "../../../store/redis/src/protocol/parser.rs"]
mod parser;

use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;

/// A target's name, entry point and seed input.
type Target = (&'static str, fn(&[u8]), fn() -> Vec<u8>);

fn targets() -> Vec<Target> {
    let lsm = tinykv_lsm::fuzzing::TARGETS.iter();
    let lsm = lsm.map(|target| (target.name, target.run, target.seed));
    let wal = tinykv_wal::fuzzing::TARGETS.iter();
    lsm.chain(wal.map(|target| (target.name, target.run, target.seed)))
        .chain(unauthenticated::TARGETS)
        .chain(rdb::TARGETS)
        .collect()
}

/// The entry point of the selected target.
static RUN: LazyLock<fn(&[u8])> = LazyLock::new(|| {
    let wanted = std::env::var("TINYKV_FUZZ_TARGET").unwrap_or_default();
    let Some((_, run, seed)) = targets().into_iter().find(|(name, ..)| *name == wanted) else {
        let names: Vec<&str> = targets().into_iter().map(|(name, ..)| name).collect();
        panic!("TINYKV_FUZZ_TARGET must be one of {names:?}");
    };
    if let Some(path) = std::env::var_os("TINYKV_FUZZ_SEED") {
        std::fs::write(path, seed()).expect("the seed can be written");
    }
    run
});

fuzz_target!(init: { LazyLock::force(&RUN); }, |data: &[u8]| (*RUN)(data));
