//! The audit lines of the calls that delete, replace or copy whole ranges of keys (P4).

use tinykv_access::display_key;
use tinykv_process::security::{AuditEntry, ChangeKind, Session};
use tinykv_proto::backup::{self, Family};
use tinykv_proto::export::ReadRequest;

/// Begins the line of a range delete. `keys` names the key space, as in `raw keys`.
pub(crate) fn range_delete(session: &Session, keys: &str, start: &[u8], end: &[u8]) -> AuditEntry {
    let action = format!("delete the {keys} {}", range(start, end));
    session.begin_change(ChangeKind::Repeatable, action)
}

/// Begins the line of a restore that writes.
pub(crate) fn restore(session: &Session, it: &backup::RestoreFileRequest) -> Option<AuditEntry> {
    let file = it.file.as_ref().filter(|_| it.writes)?;
    let mut action = format!("restore {}/data/{}", it.url, file.sha256);
    if !it.prefix.is_empty() || !it.new_prefix.is_empty() {
        let [prefix, new_prefix] = [&it.prefix, &it.new_prefix].map(|it| tinykv_keys::escaped(it));
        action += &format!(" from the prefix `{prefix}` to the prefix `{new_prefix}`");
    }
    Some(session.begin_change(ChangeKind::Administrative, action))
}

/// Begins the line of a restore's removal of other keys.
pub(crate) fn removal(session: &Session, it: &backup::RemoveOthersRequest) -> Option<AuditEntry> {
    let keys = match it.family() {
        Family::Raw | Family::Collections => "raw keys",
        Family::KeyspaceRaw => "raw keys of the keyspace",
        Family::Transactional => "MVCC keys",
    };
    let range = range(&it.start_key, &it.end_key);
    let action = format!("remove the {keys} {range} that a backup lacks");
    (it.writes).then(|| session.begin_change(ChangeKind::Administrative, action))
}

/// Begins the line of an export. The start of a backup stands for those that its store requests.
pub(crate) fn export(session: &Session, it: &backup::ExportRegionRequest) -> Option<AuditEntry> {
    let range = range(&it.start_key, &it.end_key);
    let action = format!("export the keys {range} to {}", it.url);
    (!session.is_process()).then(|| session.begin_change(ChangeKind::Administrative, action))
}

/// Begins the line of an export that is sent to its caller, for which writes pause.
pub(crate) fn raw_export(session: &Session, it: &ReadRequest) -> AuditEntry {
    let action = format!("export the raw keys {}", range(&it.start_key, &it.end_key));
    session.begin_change(ChangeKind::Repeatable, action)
}

fn range(start: &[u8], end: &[u8]) -> String {
    format!(
        "from {} to {}",
        display_key(start, "the first key"),
        display_key(end, "the last")
    )
}
