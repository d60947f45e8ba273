//! What is compared.

use bytes::Bytes;

/// A running system, reached in one way. Dropping it ends its processes and removes its data.
pub(super) trait System {
    /// Its name in tables.
    const NAME: &'static str;
    /// Whether keys can be read in order.
    const IS_ORDERED: bool;
    /// Whether its callers make transactions here.
    const IS_TRANSACTIONAL: bool = false;
    /// One that asks, one call after the other.
    type Caller: Caller;

    /// Another caller.
    async fn caller(&self) -> Result<Self::Caller, String>;

    /// Has all keys for transactions, half of them on either side of `middle`.
    async fn begin_transactions(
        &self,
        _pairs: &[(Bytes, Bytes)],
        _middle: &str,
    ) -> Result<(), String> {
        Ok(())
    }

    /// The processes that hold data.
    fn processes(&self) -> Vec<u32>;

    /// What the processes said, for messages.
    fn logs(&self) -> String;
}

/// One that asks, one call after the other. Any failure ends the comparison.
pub(super) trait Caller: Send + 'static {
    /// Writes many keys with as few calls as can be.
    fn fill(
        &mut self,
        pairs: Vec<(Bytes, Bytes)>,
    ) -> impl Future<Output = Result<(), String>> + Send;

    /// Writes a key.
    fn put(&mut self, key: Bytes, value: Bytes) -> impl Future<Output = Result<(), String>> + Send;

    /// The length of the latest value of a key.
    fn get(&mut self, key: Bytes) -> impl Future<Output = Result<Option<usize>, String>> + Send;

    /// How many pairs there are from a key on, before another; reads so many at most.
    fn scan(
        &mut self,
        from: Bytes,
        to: Bytes,
        limit: u32,
    ) -> impl Future<Output = Result<usize, String>> + Send;

    /// Writes a key by a transaction.
    fn commit(
        &mut self,
        _key: Bytes,
        _value: Bytes,
    ) -> impl Future<Output = Result<(), String>> + Send {
        async { Err("there are no transactions".to_owned()) }
    }

    /// Gives each of two keys the value of the other one, as one step, however often that has to be tried.
    fn exchange(&mut self, _keys: [Bytes; 2]) -> impl Future<Output = Result<(), String>> + Send {
        async { Err("there are no transactions".to_owned()) }
    }
}
