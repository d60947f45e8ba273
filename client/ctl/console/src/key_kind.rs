//! The flags that choose between raw and transactional keys.

use bytes::Bytes;
use tinykv_client::{Scan, TransactionClient, TransactionError};
use tinykv_records::text::escaped;

use crate::failure::Failure;
use crate::global::Global;

/// The choice between raw and transactional keys. Without a flag, a command uses the raw keys.
#[derive(Debug, Default, clap::Args)]
pub struct KeyKind {
    /// Use the raw keys, even if the range also has transactional keys
    #[arg(long, conflicts_with_all = ["txn", "keyspace"])]
    pub raw: bool,
    /// Use the transactional keys (those of `tinykv-ctl txn`) instead of the raw keys
    #[arg(long)]
    pub txn: bool,
    /// Keyspace of the transactional keys [default: none; a keyspace's keys then appear behind its
    /// prefix, which begins with x]
    #[arg(long, value_name = "NAME", requires = "txn")]
    pub keyspace: Option<String>,
}

impl KeyKind {
    /// Connects a client for the transactional keys.
    pub async fn connect(&self, global: &Global) -> Result<TransactionClient, TransactionError> {
        let mut options = global.transaction_options();
        options.keyspace.clone_from(&self.keyspace);
        TransactionClient::connect(&global.placement, options).await
    }

    /// Fails if no flag has chosen the kind and `lower..upper` has a transactional key, or if that cannot
    /// be determined. A command whose result stands for a whole range calls this before it acts.
    ///
    /// The check reads only the range, so a grant on the range is enough. A keyspace's transactional keys
    /// count where they are stored, behind the keyspace's prefix.
    pub async fn require_choice(
        &self,
        global: &Global,
        lower: &Bytes,
        upper: &Bytes,
    ) -> Result<(), Failure> {
        if self.raw || self.txn {
            return Ok(());
        }
        let client = self.connect(global).await?;
        let first = Scan::range(lower.clone(), upper.clone())
            .keys_only()
            .limit(1);
        let found = async { client.snapshot().await?.scan(first).next().await };
        match Box::pin(found).await {
            Ok(None) => Ok(()),
            // A locked key is being written.
            Ok(Some((key, _))) | Err(TransactionError::Locked { key, .. }) => {
                Err(Failure::Refused(format!(
                    "the range has transactional keys, such as {}, which are separate from the raw keys: \
                     choose the kind with --raw or --txn",
                    escaped(&key)
                )))
            }
            Err(error) => Err(Failure::from(error).with_line(
                "the range could not be checked for transactional keys; --raw or --txn skips that check",
            )),
        }
    }
}
