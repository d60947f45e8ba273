//! Chooses between a file and a Redis server as the input of an import.

use std::path::Path;

use tinykv_console::failure::Failure;
use tinykv_records::FormatOptions;
use tokio::sync::mpsc;

use super::read::{self, ReaderEvent, ReaderOptions};
use super::redis::{OnWrite, Server};
use super::source::Source;
use crate::redis::address::{Address, RedisArgs};

const NO_SKIP: &str = "--skip needs a file, because Redis returns its keys in no fixed order";

/// The origin of the records.
pub(super) enum Input {
    /// A file or a pipe, with its name for messages.
    File {
        source: Source,
        name: String,
    },
    Redis(Address),
}

impl Input {
    pub(super) fn open(path: Option<&Path>, redis: &RedisArgs) -> Result<Input, Failure> {
        let path = path.filter(|path| path.as_os_str() != "-");
        let name = path.map_or("standard input".to_owned(), |it| it.display().to_string());
        if let Some(address) = Address::parse(&name, redis)? {
            return Ok(Input::Redis(address));
        }
        match Source::open(path) {
            Ok(source) => Ok(Input::File { source, name }),
            // A mistyped URL may hold a password.
            Err(_) if name.contains("://") => Err(Failure::Refused(
                "import reads files, redis:// and rediss://, and no other URLs".to_owned(),
            )),
            Err(error) => Err(Failure::Refused(format!("{name}: {error}"))),
        }
    }

    /// Returns whether the same records can be read twice.
    pub(super) fn is_file(&self) -> bool {
        matches!(self, Input::File { source, .. } if source.is_file())
    }

    /// Returns the length of the text, if known.
    pub(super) fn bytes(&self) -> Option<u64> {
        match self {
            Input::File { source, .. } => source.bytes,
            Input::Redis(_) => None,
        }
    }

    /// Starts reading from the beginning.
    pub(super) fn start(
        &self,
        choices: FormatOptions,
        plan: ReaderOptions,
        on_write: OnWrite,
    ) -> Result<mpsc::Receiver<ReaderEvent>, Failure> {
        match self {
            Input::File { source, name } => source
                .input()
                .and_then(|(file, patience)| read::start(file, patience, choices, plan))
                .map_err(|error| Failure::Refused(format!("{name}: {error}"))),
            Input::Redis(_) if plan.skip > 0 => Err(Failure::Refused(NO_SKIP.to_owned())),
            Input::Redis(address) => {
                let server = Server::open(address).map_err(|it| address.attribute(it))?;
                read::spawn(plan, move |each| server.run(on_write, each))
                    .map_err(|error| Failure::Refused(error.to_string()))
            }
        }
    }
}
