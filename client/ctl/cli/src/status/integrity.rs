//! The lines of `status` on the searches for damage.

use tinykv_console::output::{format_count, format_duration, format_size};
use tinykv_placement::integrity::Integrity;
use tinykv_placement::view::PassStats;

/// Returns one line for the files and one for the replicas.
pub(crate) fn describe(integrity: &Integrity) -> String {
    let files = describe_pass(integrity.verification, |it| {
        format!(
            "{}, {}",
            format_size(it.checked),
            format_count(it.found, "damaged file")
        )
    });
    let replicas = describe_pass(integrity.comparison, |it| {
        format!(
            "{}, {} different, {} not checked",
            format_count(it.checked + it.skipped, "region"),
            it.found,
            it.skipped
        )
    });
    format!("files verified: {files}\nreplicas compared: {replicas}")
}

fn describe_pass(pass: Option<PassStats>, counts: impl Fn(PassStats) -> String) -> String {
    match pass.map(|it| (it, it.age_ms)) {
        None => "on no store".to_owned(),
        Some((_, None)) => "not yet on every store".to_owned(),
        Some((pass, Some(ms))) => format!("{} ago; {}", format_duration(ms), counts(pass)),
    }
}
