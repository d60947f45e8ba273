//! Variants of the common calls that copy borrowed keys and values, or take any iterator.
//!
//! They have names of their own, because wider bounds on the other methods would break their callers' type
//! inference. They copy at once, so a future does not hold the iterator.

use bytes::Bytes;

use crate::{
    BatchError, Error, RawClient, Snapshot, Transaction, TransactionClient, TransactionError,
    blocking,
};

/// Defines each method on an async type and on its blocking twin.
macro_rules! variants {
    ($type:ident { $($name:ident = $owned:ident($($argument:ident),*) $(-> $result:ty)?;)* }) => {
        impl $type {$(
            variants!(@method $name $owned [$($argument)*] $(impl Future<Output = $result>)?);
        )*}
        impl blocking::$type {$(
            variants!(@method $name $owned [$($argument)*] $($result)?);
        )*}
    };
    (@method $name:ident $owned:ident [keys] $result:ty) => {
        #[doc = concat!("Like [`Self::", stringify!($owned), "`], but copies the keys of any iterator.")]
        pub fn $name(&self, keys: impl IntoIterator<Item = impl AsRef<[u8]>>) -> $result {
            self.$owned(keys.into_iter().map(copy).collect())
        }
    };
    (@method $name:ident $owned:ident [pairs] $result:ty) => {
        #[doc = concat!("Like [`Self::", stringify!($owned), "`], but copies the pairs of any iterator.")]
        pub fn $name(&self, pairs: impl IntoIterator<Item = (impl AsRef<[u8]>, impl AsRef<[u8]>)>) -> $result {
            self.$owned(pairs.into_iter().map(|(key, value)| (copy(key), copy(value))).collect())
        }
    };
    (@method $name:ident $owned:ident [$($argument:ident)*] $($result:ty)?) => {
        #[doc = concat!("Like [`Self::", stringify!($owned), "`], but copies borrowed bytes or text.")]
        pub fn $name(&self, $($argument: impl AsRef<[u8]>),*) $(-> $result)? {
            self.$owned($(copy($argument)),*)
        }
    };
}

variants!(RawClient {
    get_ref = get(key) -> Result<Option<Bytes>, Error>;
    put_ref = put(key, value) -> Result<(), Error>;
    delete_ref = delete(key) -> Result<(), Error>;
    get_many = batch_get(keys) -> Result<Vec<(Bytes, Bytes)>, Error>;
    put_many = batch_put(pairs) -> Result<(), BatchError>;
    delete_many = batch_delete(keys) -> Result<(), BatchError>;
});

variants!(TransactionClient {
    get_ref = get(key) -> Result<Option<Bytes>, TransactionError>;
});

variants!(Snapshot {
    get_ref = get(key) -> Result<Option<Bytes>, TransactionError>;
    get_many = batch_get(keys) -> Result<Vec<(Bytes, Bytes)>, TransactionError>;
});

variants!(Transaction {
    get_ref = get(key) -> Result<Option<Bytes>, TransactionError>;
    get_for_update_ref = get_for_update(key) -> Result<Option<Bytes>, TransactionError>;
    put_ref = put(key, value);
    insert_ref = insert(key, value);
    delete_ref = delete(key);
    get_many = batch_get(keys) -> Result<Vec<(Bytes, Bytes)>, TransactionError>;
    lock_many = lock(keys) -> Result<(), TransactionError>;
});

fn copy(bytes: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(bytes.as_ref())
}
