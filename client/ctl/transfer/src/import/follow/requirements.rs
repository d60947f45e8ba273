//! Finds the reasons for which a server cannot be followed, without making it take a snapshot.

use tinykv_console::failure::Failure;

use super::link;
use crate::import::redis;
use crate::redis::connection::{Connection, Info, Reply};

/// The commands that copies need.
const COMMANDS: [&str; 6] = [
    "SELECT 0",
    "DUMP ",
    "PTTL ",
    "INFO replication",
    "MULTI",
    "EXEC",
];

/// Fails with the first reason.
pub(super) fn check(connection: &mut Connection) -> Result<(), Failure> {
    let info = connection.info("default")?;
    if info.field("cluster_enabled") == Some("1") {
        return refuse("it is one node of a cluster; import from each primary without --follow");
    }
    check_role(&info)?;
    for line in COMMANDS {
        if let Reply::Error(error) =
            connection.call(&Vec::from_iter(line.split(' ').map(str::as_bytes)))?
        {
            return refuse(&format!(
                "it refuses {}, which --follow needs: {error}",
                line.trim()
            ));
        }
    }
    // Before Redis 7, a malformed offset starts a snapshot. Without arguments, permissions are not checked.
    let major = info
        .field("redis_version")
        .and_then(|it| it.split('.').next()?.parse::<u32>().ok());
    let malformed: &[&[u8]] = if major >= Some(7) {
        &[b"PSYNC", b"?", b"none"]
    } else {
        &[b"PSYNC"]
    };
    for words in [&[&b"REPLCONF"[..]][..], malformed] {
        if let Reply::Error(error) = connection.call(words)?
            && !error.contains("not an integer")
            && !error.contains("wrong number")
        {
            return Err(link::refusal(&error));
        }
    }
    if connection.setting("lua-replicate-commands")?.as_deref() == Some("no") {
        return refuse(super::plan::REPLICATES_SCRIPTS);
    }
    redis::list_databases(connection).map(drop)
}

/// Fails if the server is a replica whose stream may lack writes.
pub(super) fn check_role(info: &Info) -> Result<(), Failure> {
    if info.field("master_link_status") == Some("down") {
        refuse("it is a replica that has lost its primary, and may lack writes")
    } else if info.field("slave_read_only") == Some("0") {
        refuse(
            "it is a replica that takes writes and does not replicate them; set replica-read-only to yes",
        )
    } else {
        Ok(())
    }
}

fn refuse(reason: &str) -> Result<(), Failure> {
    Err(Failure::Refused(reason.to_owned()))
}
