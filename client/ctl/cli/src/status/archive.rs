//! The line that describes an archive or a standby.

use tinykv_console::output::{format_count, format_duration, format_size};
use tinykv_placement::archive::ArchiveSummary;
use tinykv_records::UtcTime;

pub(crate) fn describe_archive(summary: &ArchiveSummary) -> String {
    let (url, age) = (
        summary.url.as_deref().unwrap_or_default(),
        format_duration(summary.cut_age_ms.unwrap_or(0)),
    );
    let mut line = match (
        &summary.role[..],
        summary.cut_ms,
        summary.restorable_from_ms,
    ) {
        _ if summary.url.is_none() => "this cluster is a primary without an archive".to_owned(),
        ("standby", None, _) => format!("standby of {url}: loading the base"),
        ("standby", Some(cut), _) if summary.is_at_end => {
            format!("standby of {url}: stopped at {}", UtcTime::new(cut))
        }
        ("standby", ..) => format!("standby of {url}: has all writes up to {age} ago"),
        ("switching_over", ..) => format!("archive {url}: switching over"),
        ("fenced", ..) => format!("archive {url}: closed"),
        (.., Some(from)) => format!(
            "archive {url}: restorable from {} to {age} ago",
            UtcTime::new(from)
        ),
        _ => format!("archive {url}: waiting for a base"),
    };
    for [from, to] in summary
        .periods_without_cuts_ms
        .iter()
        .map(|it| it.map(UtcTime::new))
    {
        line += &format!("; no cuts between {from} and {to}");
    }
    if let Some(keep_ms) = summary.keep_ms.filter(|_| summary.role == "primary") {
        line += &format!("; keeps {}", format_duration(keep_ms));
        let parts = super::describe_parts(summary.with_users, summary.with_settings);
        line += &parts.map_or_else(String::new, |it| format!(", with {it}"));
    }
    if summary.gaps > 0 && summary.role == "primary" {
        line += &format!(
            "; {} before that, see `archive status {url}`",
            format_count(summary.gaps.into(), "gap")
        );
    }
    if summary.journal_bytes > 0 {
        line += &format!(
            "; up to {} a store to upload",
            format_size(summary.journal_bytes)
        );
    }
    if summary.is_promoting {
        line += "; a promotion is pending, which `standby cancel` ends";
    }
    if let Some(old) = &summary.pending_fence {
        line +=
            &format!("; the old primary stops once {old} answers, unless `standby cancel` is run");
    }
    line
}
