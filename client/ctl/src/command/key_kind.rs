//! The flags with which `import` and `export` choose between raw and transactional keys.

use tinykv_client::{TransactionClient, TransactionError};

use super::Global;

#[derive(Debug, clap::Args)]
pub(super) struct KeyKind {
    /// Use the transactional keys (those of `tinykv-ctl txn`) instead of the raw keys
    #[arg(long)]
    pub(super) txn: bool,
    /// Keyspace of the transactional keys [default: none]
    #[arg(long, value_name = "NAME", requires = "txn")]
    pub(super) keyspace: Option<String>,
}

impl KeyKind {
    /// Connects a client for the transactional keys.
    pub(super) async fn connect(
        &self,
        global: &Global,
    ) -> Result<TransactionClient, TransactionError> {
        let mut options = global.transaction_options();
        options.keyspace.clone_from(&self.keyspace);
        TransactionClient::connect(&global.placement, options).await
    }
}
