//! Variants of the common calls that copy borrowed keys and values, or take any iterator.
//!
//! They have names of their own, because wider bounds on the other methods would break their callers' type
//! inference. They copy at once, so a future does not hold the iterator.

use std::time::Duration;

use bytes::Bytes;

use crate::lock::{Holder, Lock, LockError, LockOptions};
use crate::{
    BatchError, Error, Expect, RangeError, RawClient, Scan, Snapshot, Transaction,
    TransactionClient, TransactionError, WriteBatch, blocking,
};

/// Defines each method on an async type and on its blocking twin.
macro_rules! variants {
    ($type:ident { $($name:ident = $owned:ident($($argument:ident),* $(; $other:ident: $kind:ty)?) $(-> $result:ty)?;)* }) => {
        impl $type {$(
            variants!(@method $name $owned [$($argument)* $(; $other: $kind)?] $(impl Future<Output = $result>)?);
        )*}
        impl blocking::$type {$(
            variants!(@method $name $owned [$($argument)* $(; $other: $kind)?] $($result)?);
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
    (@method $name:ident $owned:ident [$($argument:ident)* $(; $other:ident: $kind:ty)?] $($result:ty)?) => {
        #[doc = concat!("Like [`Self::", stringify!($owned), "`], but copies borrowed bytes or text.")]
        pub fn $name(&self, $($argument: impl AsRef<[u8]>),* $(, $other: $kind)?) $(-> $result)? {
            self.$owned($(copy($argument)),* $(, $other)?)
        }
    };
}

variants!(RawClient {
    get_ref = get(key) -> Result<Option<Bytes>, Error>;
    put_ref = put(key, value) -> Result<(), Error>;
    delete_ref = delete(key) -> Result<(), Error>;
    put_with_ttl_ref = put_with_ttl(key, value; ttl: Duration) -> Result<(), Error>;
    increment_ref = increment(key; delta: i64) -> Result<i64, Error>;
    append_ref = append(key, value) -> Result<u64, Error>;
    count_prefix_ref = count_prefix(prefix) -> Result<u64, Error>;
    delete_prefix_ref = delete_prefix(prefix) -> Result<(), RangeError>;
    holder_ref = holder(key) -> Result<Option<Holder>, LockError>;
    put_many = batch_put(pairs) -> Result<(), BatchError>;
    delete_many = batch_delete(keys) -> Result<(), BatchError>;
});

impl RawClient {
    variants!(@method lock_ref lock [key; options: LockOptions] impl Future<Output = Result<Lock, LockError>>);
    variants!(@method try_lock_ref try_lock [key; options: LockOptions]
        impl Future<Output = Result<Option<Lock>, LockError>>);
}

impl blocking::RawClient {
    variants!(@method lock_ref lock [key; options: LockOptions] Result<blocking::Lock, LockError>);
    variants!(@method try_lock_ref try_lock [key; options: LockOptions] Result<Option<blocking::Lock>, LockError>);
}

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

impl Scan {
    /// Like [`Scan::prefix`], but copies borrowed bytes or text.
    pub fn prefix_ref(prefix: impl AsRef<[u8]>) -> Scan {
        Scan::prefix(copy(prefix))
    }

    /// Like [`Scan::range`], but copies borrowed bytes or text.
    pub fn range_ref(lower: impl AsRef<[u8]>, upper: impl AsRef<[u8]>) -> Scan {
        Scan::range(copy(lower), copy(upper))
    }
}

impl WriteBatch {
    /// Like [`WriteBatch::put`], but copies borrowed bytes or text.
    pub fn put_ref(self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> WriteBatch {
        self.put(copy(key), copy(value))
    }

    /// Like [`WriteBatch::delete`], but copies borrowed bytes or text.
    pub fn delete_ref(self, key: impl AsRef<[u8]>) -> WriteBatch {
        self.delete(copy(key))
    }
}

impl Expect {
    /// Like [`Expect::value`], but copies borrowed bytes or text.
    pub fn value_ref(self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Expect {
        self.value(copy(key), copy(value))
    }

    /// Like [`Expect::absent`], but copies borrowed bytes or text.
    pub fn absent_ref(self, key: impl AsRef<[u8]>) -> Expect {
        self.absent(copy(key))
    }
}

fn copy(bytes: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(bytes.as_ref())
}
