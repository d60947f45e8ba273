//! Administration of regions.

use std::time::Duration;

use bytes::Bytes;

use super::RawClient;
use super::worker::Worker;
use crate::admin::{self, AdminError, KeyKind, Pin, Region, Rule, RuleStatus, Selection, Store};
use crate::routing::StoreId;

/// A blocking [`admin::Admin`].
#[derive(Clone, Debug)]
pub struct Admin {
    pub(super) inner: admin::Admin,
    pub(super) worker: Worker,
}

impl RawClient {
    /// See [`crate::RawClient::admin`].
    pub fn admin(&self) -> Admin {
        Admin {
            inner: self.client.admin(),
            worker: self.worker.clone(),
        }
    }
}

impl Admin {
    /// See [`admin::Admin::in_keyspace`].
    #[inline]
    pub fn in_keyspace(&self, name: &str) -> Result<Admin, AdminError> {
        let name = name.to_owned();
        let inner = self.call(|admin| async move { admin.in_keyspace(&name).await })?;
        Ok(self.wrap(inner))
    }

    /// See [`admin::Admin::without_pins`].
    #[must_use]
    pub fn without_pins(&self) -> Admin {
        self.wrap(self.inner.without_pins())
    }

    /// See [`admin::Admin::with_wait_limit`].
    #[must_use]
    pub fn with_wait_limit(&self, wait_limit: Duration) -> Admin {
        self.wrap(self.inner.with_wait_limit(wait_limit))
    }

    /// See [`admin::Admin::stores`].
    #[inline]
    pub fn stores(&self) -> Result<Vec<Store>, AdminError> {
        self.call(|admin| async move { admin.stores().await })
    }

    /// See [`admin::Admin::find`].
    pub fn find(&self, kind: KeyKind, key: impl Into<Bytes>) -> Result<Vec<Region>, AdminError> {
        let key: Bytes = key.into();
        self.call(|admin| async move { admin.find(kind, key).await })
    }

    /// See [`admin::Admin::regions`].
    #[inline]
    pub fn regions(&self, kind: KeyKind, selection: Selection) -> Result<Vec<Region>, AdminError> {
        self.call(|admin| async move { admin.regions(kind, selection).await })
    }

    /// See [`admin::Admin::split`].
    pub fn split(
        &self,
        kind: KeyKind,
        keys: impl IntoIterator<Item = impl Into<Bytes>>,
    ) -> Result<(), AdminError> {
        let keys: Vec<Bytes> = keys.into_iter().map(Into::into).collect();
        self.call(|admin| async move { admin.split(kind, keys).await })
    }

    /// See [`admin::Admin::move_replica`].
    pub fn move_replica(
        &self,
        kind: KeyKind,
        key: impl Into<Bytes>,
        to: StoreId,
    ) -> Result<Vec<Region>, AdminError> {
        let key: Bytes = key.into();
        self.call(|admin| async move { admin.move_replica(kind, key, to).await })
    }

    /// See [`admin::Admin::transfer_leader`].
    pub fn transfer_leader(
        &self,
        kind: KeyKind,
        key: impl Into<Bytes>,
        to: StoreId,
    ) -> Result<Vec<Region>, AdminError> {
        let key: Bytes = key.into();
        self.call(|admin| async move { admin.transfer_leader(kind, key, to).await })
    }

    /// See [`admin::Admin::scatter`].
    #[inline]
    pub fn scatter(&self, kind: KeyKind, selection: Selection) -> Result<(), AdminError> {
        self.call(|admin| async move { admin.scatter(kind, selection).await })
    }

    /// See [`admin::Admin::pins`].
    #[inline]
    pub fn pins(&self) -> Result<Vec<Pin>, AdminError> {
        self.call(|admin| async move { admin.pins().await })
    }

    /// See [`admin::Admin::unpin`].
    #[inline]
    pub fn unpin(&self, kind: KeyKind, selection: Selection) -> Result<Vec<Pin>, AdminError> {
        self.call(|admin| async move { admin.unpin(kind, selection).await })
    }

    /// See [`admin::Admin::set_rule`].
    #[inline]
    pub fn set_rule(&self, rule: Rule) -> Result<bool, AdminError> {
        self.call(|admin| async move { admin.set_rule(rule).await })
    }

    /// See [`admin::Admin::remove_rule`].
    pub fn remove_rule(&self, prefix: impl Into<Bytes>) -> Result<bool, AdminError> {
        let prefix: Bytes = prefix.into();
        self.call(|admin| async move { admin.remove_rule(prefix).await })
    }

    /// See [`admin::Admin::rules`].
    #[inline]
    pub fn rules(&self) -> Result<Vec<RuleStatus>, AdminError> {
        self.call(|admin| async move { admin.rules().await })
    }

    fn wrap(&self, inner: admin::Admin) -> Admin {
        let worker = self.worker.clone();
        Admin { inner, worker }
    }

    /// Makes a call on the worker and waits for its result.
    fn call<T, F>(&self, call: impl FnOnce(admin::Admin) -> F) -> T
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        self.worker.wait(call(self.inner.clone()))
    }
}
