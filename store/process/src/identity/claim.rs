//! The claim of a data directory on its engine (D9).
//!
//! The engine holds the votes and acknowledged entries of the identity's peers. It can be removed,
//! mounted late or restored without the file `IDENTITY`, and an empty or older one would vote again.
//! Each start therefore writes a [`Claim`] beside the log, and then records its own number in the
//! identity. The next start accepts only an engine with that claim or a later one.
//!
//! Releases before 0.1.4 write neither record, and drop the one in the identity. Their directories
//! are refused only if the log is missing.

use serde::{Deserialize, Serialize};

use super::{Identity, Start, StartHistory};

/// The file of the claim. It lies beside the log's segments, so it shares their fate.
pub(super) const FILE: &str = "engine/wal/OWNER";

/// The last start that has used an engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Claim {
    pub(super) incarnation: u64,
    pub(super) start: Start,
}

/// The reason why an engine does not fit its data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Mismatch {
    #[error("its log in `engine` is missing")]
    Missing,
    #[error("its `engine` belongs to another data directory")]
    Foreign,
    #[error("its `engine` is an older copy")]
    OldEngine,
    #[error("its `IDENTITY` is an older copy")]
    OldIdentity,
}

/// Checks the claim `found` in the engine. `claimed` is the number of the last start that is known to
/// have written one.
pub(super) fn check(
    identity: &Identity,
    starts: &StartHistory,
    claimed: Option<u64>,
    found: Option<Claim>,
) -> Result<(), Mismatch> {
    match found {
        None if claimed.is_some() => Err(Mismatch::Missing),
        Some(it) if it.incarnation != identity.incarnation => Err(Mismatch::Foreign),
        Some(it) if Some(it.start.number) < claimed => Err(Mismatch::OldEngine),
        Some(it) if !starts.follows(it.start) => Err(Mismatch::OldIdentity),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use tinykv_env::{CrashMode, Env, SimEnv};

    use super::super::{DataDir, IDENTITY, Role, read_checked, write_checked};
    use super::FILE;
    use crate::failure::Failure;

    fn start(env: &SimEnv, path: &str) -> Result<(), Failure> {
        let mut dir = DataDir::open(env.shared(), Path::new(path), Role::Store)?;
        if dir.identity().is_none() {
            dir.establish(7, 11)?;
        }
        dir.check_engine()?;
        crate::identity::create_durably(env, &dir.engine_dir().join("wal"))
            .and_then(|()| dir.claim_engine())
            .map_err(Failure::storage)
    }

    #[test]
    fn a_part_from_another_time_or_directory_is_refused_at_every_start() {
        for (file, source, words) in [
            (FILE, "a", "`engine` is an older copy"),
            (FILE, "b", "another data directory"),
            (IDENTITY, "a", "`IDENTITY` is an older copy"),
            (FILE, "nowhere", "is missing"),
        ] {
            let env = SimEnv::new(1);
            start(&env, "a")
                .and(start(&env, "b"))
                .expect("first starts");
            let copy = read_checked(&env, Path::new(source), file).expect("read");
            start(&env, "a")
                .and(start(&env, "a"))
                .expect("later starts");
            match copy {
                Some(copy) => write_checked(&env, Path::new("a"), file, &copy),
                None => env.remove_file(&Path::new("a").join(file)),
            }
            .expect("replaced");
            for _ in 0..4 {
                let refusal = start(&env, "a").expect_err(words).to_string();
                assert!(refusal.contains(words), "{refusal}");
            }
        }
    }

    #[test]
    fn a_crash_at_any_point_of_a_start_causes_no_refusal() {
        for (mode, earlier_starts) in CrashMode::ALL.into_iter().flat_map(|it| [(it, 0), (it, 1)]) {
            for ios in 1.. {
                let env = SimEnv::new(ios);
                (0..earlier_starts).for_each(|_| start(&env, "a").expect("started"));
                env.crash_at(env.io_count() + ios);
                let is_complete = start(&env, "a").is_ok();
                env.crash(mode);
                start(&env, "a").expect("started after the crash");
                if is_complete {
                    break;
                }
            }
        }
    }
}
