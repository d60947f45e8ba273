//! Points to the other key space when a read has found nothing in its own.

use std::time::Duration;

use bytes::Bytes;
use tinykv_client::{Scan, TransactionClient};
use tinykv_console::global::Global;
use tinykv_console::output::print_note;

/// Maximum time spent on a hint. Failures are ignored.
const TIME_MAX: Duration = Duration::from_secs(1);

/// One of the two independent sets of keys.
#[derive(Clone, Copy)]
pub(super) enum KeySpace {
    Raw,
    Transactional,
}

impl KeySpace {
    /// Prints a hint if this space has a key in the range.
    pub(super) async fn suggest(self, global: &Global, lower: Bytes, upper: Bytes) {
        if !global.wants_json()
            && let Some(hint) = self.hint(global, lower, upper).await
        {
            print_note(&hint);
        }
    }

    /// Returns a sentence that names a key of this space in the range, if one is found in time.
    pub(super) async fn hint(self, global: &Global, lower: Bytes, upper: Bytes) -> Option<String> {
        let scan = Scan {
            lower,
            upper,
            keys_only: true,
            limit: Some(1),
            ..Scan::default()
        };
        let find = async {
            Some(match self {
                KeySpace::Raw => (
                    global.raw_client().scan(scan).next().await.ok()??,
                    "raw",
                    "",
                ),
                KeySpace::Transactional => {
                    let client =
                        TransactionClient::connect(&global.placement, global.transaction_options())
                            .await
                            .ok()?;
                    (
                        client
                            .snapshot()
                            .await
                            .ok()?
                            .scan(scan)
                            .next()
                            .await
                            .ok()??,
                        "transactional",
                        "txn ",
                    )
                }
            })
        };
        let found = tokio::time::timeout(TIME_MAX, Box::pin(find)).await;
        let ((key, _), kind, noun) = found.ok()??;
        let key = tinykv_records::text::escaped(&key);
        Some(format!(
            "{key} exists among the {kind} keys, which are separate: use `tinykv-ctl {noun}get` or `{noun}scan`"
        ))
    }
}
