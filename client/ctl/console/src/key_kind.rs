//! The flags with which `import`, `export` and `watch` choose between raw and transactional keys.

use tinykv_client::{TransactionClient, TransactionError};

use crate::global::Global;

/// The choice between raw and transactional keys.
#[derive(Debug, clap::Args)]
pub struct KeyKind {
    /// Use the transactional keys (those of `tinykv-ctl txn`) instead of the raw keys
    #[arg(long)]
    pub txn: bool,
    /// Keyspace of the transactional keys [default: none]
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
}
