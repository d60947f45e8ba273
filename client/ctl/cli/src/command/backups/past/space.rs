//! Estimates the temporary space that the rebuilding of a past state needs.

use nix::sys::statvfs::statvfs;
use tinykv_archive::{Archive, RestorePoint};
use tinykv_console::failure::Failure;
use tinykv_console::output::format_size;
use tinykv_keys::engine;
use tinykv_proto::archive::Segment;

/// The space that an empty temporary cluster needs for its logs and its reserve.
const FIXED_BYTES: u64 = 400 << 20;

/// Data is in the temporary cluster's log and its tables, twice during a compaction, and then in the backup.
const COPIES: u64 = 3;

const ADVICE: &str = "set TMPDIR to a larger disk, restore a smaller --prefix, or load a new cluster with `standby follow URL --until TIME`";

/// Fails if the temporary directory is too small for the keys with a prefix.
pub(super) async fn check(
    archive: &Archive,
    point: RestorePoint,
    prefix: &[u8],
) -> Result<(), Failure> {
    let ranges = engine::prefix_ranges(prefix);
    let is_wanted = |segment: &&Segment| {
        let mut spans = segment.spans.iter();
        spans.any(|span| {
            ranges
                .iter()
                .any(|it| it.start[..] < span.end[..] && span.start[..] < it.end[..])
        })
    };
    let base = archive.base(&point.base).await?;
    let wanted = base.segments.iter().filter(is_wanted);
    let base_bytes: u64 = wanted.map(|it| u64::from(it.len)).sum();

    // The exact size of the prefix's changes requires reading every batch. Estimate it from the prefix's
    // share of the base.
    let share = match prefix {
        [] => 1.0,
        _ => base_bytes as f64 / point.base.bytes.max(1) as f64,
    };
    let changed = super::changed_bytes(archive, point).await? as f64 * share;
    let needed = FIXED_BYTES + COPIES * (base_bytes + changed as u64);
    match free_bytes() {
        Some(free) if free < needed => Err(Failure::Refused(format!(
            "rebuilding that state needs about {} in {}, which has {} free: {ADVICE}",
            format_size(needed),
            std::env::temp_dir().display(),
            format_size(free)
        ))),
        _ => Ok(()),
    }
}

/// Returns whether a failure of the temporary cluster is due to its disk.
pub(super) fn is_lacking(failure: &Failure) -> bool {
    // The coordinator's problems are text.
    let text = failure.to_string();
    text.contains("disk is full") || text.contains("No space left")
}

/// Keeps the temporary cluster's lack of space from reading like that of the real one.
pub(super) fn explain(failure: Failure) -> Failure {
    if is_lacking(&failure) {
        let dir = std::env::temp_dir();
        return Failure::Refused(format!(
            "the temporary cluster has filled {}: {ADVICE}",
            dir.display()
        ));
    }
    failure
}

fn free_bytes() -> Option<u64> {
    let stat = statvfs(&std::env::temp_dir()).ok()?;
    Some(stat.blocks_available().saturating_mul(stat.fragment_size()))
}
