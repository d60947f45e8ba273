//! Finds what a server has besides its keys. Providers disable many of these commands, so a refusal is no error.

use tinykv_console::failure::Failure;
use tinykv_records::Outcome;

use crate::redis::connection::{Connection, Reply};

/// Returns a warning for each feature in use that an import does not carry over.
pub(crate) fn warnings(connection: &mut Connection) -> Result<Vec<String>, Failure> {
    let (info, mut warnings) = (connection.info("default")?, Vec::new());
    if info.field("cluster_enabled") == Some("1") {
        warnings.push("the server is one node of a cluster; import from each primary".to_owned());
    }
    if let Some(policy) = info.field("maxmemory_policy")
        && policy != "noeviction"
        && info.field("maxmemory") != Some("0")
    {
        warnings.push(format!(
            "the server evicts keys by the policy {policy}; TinyKV evicts nothing"
        ));
    }
    if info.field("role") == Some("slave") {
        warnings.push(
            "the server is a replica; writes that it has not received are not imported".to_owned(),
        );
    }
    if info.field("min_slaves_good_slaves").is_some() {
        warnings.push("the server has min-replicas-to-write, and counts an importer with --follow as a replica".to_owned());
    }
    if connection
        .setting("client-output-buffer-limit")?
        .is_some_and(|it| it.starts_with("normal ") && !it.starts_with("normal 0 0 "))
    {
        warnings.push(
            "the server has `client-output-buffer-limit normal`, \
             and disconnects an import whose values exceed it"
                .to_owned(),
        );
    }
    if let Reply::Error(_) = connection.call(&[b"COMMAND", b"INFO", b"get"])? {
        warnings.push(
            "the server refuses COMMAND, so --follow stops at the \
             first write that is renamed or that TinyKV lacks"
                .to_owned(),
        );
    }
    let modules = connection
        .call(&[b"MODULE", b"LIST"])?
        .array()
        .unwrap_or_default();
    // Valkey lists its interpreter as a module.
    if let Some(names) = join_except(modules.iter().map(|it| it.field("name")), "lua") {
        warnings.push(format!(
            "TinyKV has no modules, so the commands of these will fail: {names}"
        ));
    }
    let users = connection
        .call(&[b"ACL", b"USERS"])?
        .array()
        .unwrap_or_default();
    if let Some(names) = join_except(users.into_iter(), "default") {
        warnings.push(format!(
            "users are not imported; create these with `tinykv-ctl user`: {names}"
        ));
    }
    let setting = "notify-keyspace-events";
    if let Some(flags) = connection.setting(setting)?.filter(|it| !it.is_empty()) {
        warnings.push(format!(
            "settings are not imported; run `CONFIG SET {setting} {flags}` on TinyKV"
        ));
    }
    Ok(warnings)
}

/// Adds the server's libraries of functions to an outcome. If it does not show them, they are left out, or
/// get a warning if their number is unknown too.
pub(super) fn read_libraries(
    connection: &mut Connection,
    outcome: &mut Outcome,
) -> Result<(), Failure> {
    // `FUNCTION` may have been renamed.
    let has_functions = connection.has_command(b"FCALL")?;
    let memory = connection.info("memory")?;
    let has_libraries = memory
        .field("number_of_libraries")
        .is_some_and(|it| it != "0");
    match connection.call(&[b"FUNCTION", b"LIST", b"WITHCODE"])? {
        Reply::Error(error) if has_libraries => {
            outcome.left_out = Some(format!("the server's functions are not imported: {error}"));
        }
        Reply::Error(error) if error.contains("unknown command") && !has_functions => {}
        Reply::Error(error) => outcome.warnings.push(format!(
            "functions, if there are any, are not imported: {error}"
        )),
        libraries => {
            for library in libraries.array()? {
                outcome
                    .libraries
                    .push(library.field("library_code").bytes()?);
            }
        }
    }
    Ok(())
}

fn join_except(names: impl Iterator<Item = Reply>, usual: &str) -> Option<String> {
    let names = Vec::from_iter(names.flat_map(Reply::text).filter(|it| it != usual));
    (!names.is_empty()).then(|| names.join(", "))
}
