//! Sends the requests that dump and load collections.

use std::sync::Arc;

use bytes::Bytes;
use tinykv_client::RawClient;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_records::UtcTime;
use tinykv_records::text::escaped;
use tinykv_redis::units::{SendError, Sender};
use tinykv_types::portable::{Answer, Request};
use tinykv_types::unit::{Unit, UnitResult};

/// A client for raw keys, whether they hold strings or collections.
#[derive(Clone)]
pub(super) struct Client {
    pub(super) raw: RawClient,
    sender: Arc<Sender>,
}

impl Client {
    pub(super) fn new(global: &Global) -> Client {
        let raw = global.raw_client();
        Client {
            sender: Arc::new(Sender::new(raw.clone())),
            raw,
        }
    }

    /// Runs one or more of the leading units, and returns their results.
    pub(super) async fn run(&self, units: Vec<Unit>) -> Result<Vec<UnitResult>, SendError> {
        Box::pin(self.sender.run_some(units))
            .await
            .into_iter()
            .collect()
    }
}

/// Returns the unit for a request whose expiry times refer to this machine's clock.
pub(super) fn build_unit(key: &Bytes, request: Request) -> Unit {
    request.unit(key, Some(UtcTime::now().ms))
}

/// Returns the answer in a result, or an error that names the key.
pub(super) fn extract_answer(key: &[u8], result: &UnitResult) -> Result<Answer, SendError> {
    Answer::from_result(result)
        .map_err(|reason| SendError::Refused(format!("`{}`: {reason}", escaped(key))))
}

/// Converts the error of a call into the command's failure.
pub(super) fn send_failure(error: SendError) -> Failure {
    match error {
        SendError::Undetermined(text) | SendError::Unavailable(text) => Failure::Unreachable(text),
        SendError::Refused(text) => Failure::Refused(text),
    }
}
