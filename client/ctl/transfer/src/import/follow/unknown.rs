//! Asks the source about the replicated commands that TinyKV lacks.

use std::collections::BTreeMap;

use bytes::Bytes;
use tinykv_console::failure::Failure;
use tinykv_keys::Database;
use tinykv_types::commands::replay::SourceKey;

use super::link::Command;
use super::plan::{self, Action};
use crate::import::warn;
use crate::redis::connection::{Connection, Reply};

/// Maximum number of names to remember. Further ones are looked up each time, and get no warning.
const NAMES_MAX: usize = 1_000;

/// The commands that the source has described.
#[derive(Default)]
pub(super) struct UnknownCommands {
    /// The standard name of each, which differs after `rename-command`.
    names: BTreeMap<Vec<u8>, Bytes>,
}

impl UnknownCommands {
    /// Gives a command its standard name, and returns its action as [`plan::action`] does. The action remains
    /// `Unknown` only if the command has no keys that could be copied.
    pub(super) fn resolve(
        &mut self,
        connection: &mut Connection,
        command: &mut Command,
        database: Database,
    ) -> Result<Result<Action, String>, Failure> {
        let given = command.words[0].to_ascii_lowercase();
        let name = match self.names.get(&given) {
            Some(name) => name.clone(),
            None => standard_name(connection, &given)?,
        };
        let is_new = self.names.len() < NAMES_MAX
            && self.names.insert(given.clone(), name.clone()).is_none();
        command.words[0] = name.clone();
        let action = plan::action(command, database.number().into());
        if action != Ok(Action::Unknown(database)) || command.words.len() == 1 {
            return Ok(action);
        }
        let mut question: Vec<&[u8]> = vec![b"COMMAND", b"GETKEYS", &given];
        question.extend(command.words[1..].iter().map(|it| &it[..]));
        let keys = match connection.call(&question)? {
            Reply::Error(error) if error.contains("no key arguments") => Vec::new(),
            keys => keys.strings()?,
        };
        if keys.is_empty() {
            return Ok(action);
        }
        if is_new {
            let name = name.escape_ascii();
            warn(&[format!(
                "Redis has replicated {name}, which TinyKV lacks. Its keys are \
                 copied, but a client that sends it will fail after the switch"
            )]);
        }
        Ok(Ok(Action::Copy(
            keys.into_iter()
                .map(|name| SourceKey { database, name })
                .collect(),
        )))
    }
}

/// Returns the name of a command in uppercase. No error repeats the given name, which may be a secret.
fn standard_name(connection: &mut Connection, given: &[u8]) -> Result<Bytes, Failure> {
    let reply = connection.call(&[b"COMMAND", b"INFO", given])?;
    match reply.tuple().and_then(|[it]| it.array()).as_deref() {
        Ok([Reply::String(name), ..]) => Ok(name.to_ascii_uppercase().into()),
        _ => Err(Failure::Refused(
            "it has replicated a command that TinyKV lacks, \
             and does not describe it; allow COMMAND"
                .to_owned(),
        )),
    }
}
