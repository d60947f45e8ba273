//! The workloads' calls to etcd.

mod messages;

use bytes::Bytes;
use tonic::client::Grpc;
use tonic::transport::Channel;

use super::system::{Caller, System};
use crate::etcd::messages::{KeyValue, PutRequest};
use crate::etcd::{self, Etcd, call};

use messages::{Compare, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse};

/// The comparison target that selects the revision at which a key was last modified.
const MOD_REVISION: i32 = 2;

impl System for Etcd {
    const IS_ORDERED: bool = true;
    const IS_TRANSACTIONAL: bool = true;
    type Caller = EtcdCaller;

    async fn caller(&self) -> Result<EtcdCaller, String> {
        Ok(EtcdCaller(Grpc::new(self.connection())))
    }

    fn processes(&self) -> Vec<u32> {
        self.processes.ids()
    }

    fn logs(&self) -> String {
        self.processes.logs()
    }
}

pub(super) struct EtcdCaller(Grpc<Channel>);

impl EtcdCaller {
    async fn transact(
        &mut self,
        compare: Vec<Compare>,
        success: Vec<RequestOp>,
    ) -> Result<TxnResponse, String> {
        let request = TxnRequest { compare, success };
        call(&mut self.0, "/etcdserverpb.KV/Txn", request).await
    }

    async fn range(&mut self, request: RangeRequest) -> Result<RangeResponse, String> {
        call(&mut self.0, "/etcdserverpb.KV/Range", request).await
    }
}

impl Caller for EtcdCaller {
    async fn fill(&mut self, pairs: Vec<(Bytes, Bytes)>) -> Result<(), String> {
        let puts = pairs.into_iter().map(|(key, value)| put(key, value));
        self.transact(Vec::new(), puts.collect()).await.map(drop)
    }

    async fn put(&mut self, key: Bytes, value: Bytes) -> Result<(), String> {
        etcd::put(&mut self.0, key, value).await
    }

    async fn get(&mut self, key: Bytes) -> Result<Option<usize>, String> {
        let request = RangeRequest {
            key,
            ..RangeRequest::default()
        };
        let read = self.range(request).await?;
        Ok(read.kvs.first().map(|pair| pair.value.len()))
    }

    async fn scan(&mut self, from: Bytes, to: Bytes, limit: u32) -> Result<usize, String> {
        let request = RangeRequest {
            key: from,
            range_end: to,
            limit: limit.into(),
        };
        Ok(self.range(request).await?.kvs.len())
    }

    async fn commit(&mut self, key: Bytes, value: Bytes) -> Result<(), String> {
        let write = vec![put(key, value)];
        self.transact(Vec::new(), write).await.map(drop)
    }

    /// Reads both keys atomically, and writes them if neither has changed since. Retries on a
    /// conflict.
    async fn exchange(&mut self, keys: [Bytes; 2]) -> Result<(), String> {
        loop {
            let read = keys.each_ref().map(|key| RequestOp {
                request_range: Some(RangeRequest {
                    key: key.clone(),
                    ..RangeRequest::default()
                }),
                request_put: None,
            });
            let read = self.transact(Vec::new(), read.to_vec()).await?;
            let found = read
                .responses
                .into_iter()
                .filter_map(|it| it.response_range);
            let found: Vec<KeyValue> = found.flat_map(|it| it.kvs).collect();
            let [one, other] = &found[..] else {
                return Err(format!("two keys were read, and {} found", found.len()));
            };
            let compare = [one, other].map(|pair| Compare {
                target: MOD_REVISION,
                key: pair.key.clone(),
                mod_revision: pair.mod_revision,
            });
            let writes = vec![
                put(one.key.clone(), other.value.clone()),
                put(other.key.clone(), one.value.clone()),
            ];
            if self.transact(compare.to_vec(), writes).await?.succeeded {
                return Ok(());
            }
        }
    }
}

fn put(key: Bytes, value: Bytes) -> RequestOp {
    RequestOp {
        request_range: None,
        request_put: Some(PutRequest { key, value }),
    }
}
