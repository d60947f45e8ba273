//! Puts and watches in TinyKV and in etcd, behind one interface.

use std::sync::Arc;

use futures::{StreamExt, stream};
use tinykv_client::watch::{Watch, Watcher};
use tinykv_client::{Bytes, RawClient};
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Request, Streaming};
use tonic_prost::ProstCodec;

use super::Failure;
use crate::etcd::messages::{WatchCreateRequest, WatchRequest, WatchResponse};
use crate::etcd::{self, Etcd};

/// A client of a running system. Clones share its connections.
#[derive(Clone)]
pub(super) enum System {
    Tinykv(RawClient),
    Etcd(Arc<Etcd>),
}

/// An open watch. In etcd, each has its own stream.
pub(super) enum Feed {
    Tinykv(Box<Watcher>),
    Etcd(Box<Streaming<WatchResponse>>),
}

impl System {
    pub(super) async fn put(&self, key: String, value: Bytes) -> Result<(), Failure> {
        match self {
            System::Tinykv(client) => client.put(key, value).await?,
            System::Etcd(etcd) => {
                etcd::put(&mut Grpc::new(etcd.connection()), key.into(), value).await?;
            }
        }
        Ok(())
    }

    /// Watches the keys that begin with `folder` and a slash, and returns once the watch is open.
    pub(super) async fn watch(&self, folder: &str) -> Result<Feed, Failure> {
        let (start, end) = (format!("{folder}/"), format!("{folder}0"));
        Ok(match self {
            System::Tinykv(client) => {
                Feed::Tinykv(client.watch(Watch::range(start, end)).await?.into())
            }
            System::Etcd(etcd) => Feed::Etcd(watch_etcd(etcd, start, end).await?.into()),
        })
    }
}

impl Feed {
    /// Waits for exactly `count` more events.
    pub(super) async fn receive(&mut self, mut count: usize) -> Result<(), Failure> {
        while count > 0 {
            let rest = count.checked_sub(self.next().await?);
            count = rest.ok_or("a watcher received more events than there were puts")?;
        }
        Ok(())
    }

    /// Waits for the next batch, and returns its number of events.
    async fn next(&mut self) -> Result<usize, Failure> {
        match self {
            Feed::Tinykv(watcher) => Ok(Watcher::next(watcher).await?.changes.len()),
            Feed::Etcd(responses) => match responses.message().await? {
                Some(response) if !response.canceled => Ok(response.events.len()),
                _ => Err("etcd ended a watch".into()),
            },
        }
    }
}

async fn watch_etcd(
    etcd: &Etcd,
    start: String,
    end: String,
) -> Result<Streaming<WatchResponse>, Failure> {
    let request = WatchRequest {
        create_request: Some(WatchCreateRequest {
            key: start.into(),
            range_end: end.into(),
        }),
    };
    let requests = Request::new(stream::iter([request]).chain(stream::pending()));
    let method = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
    let mut grpc = Grpc::new(etcd.connection());
    grpc.ready().await?;
    let codec = ProstCodec::<WatchRequest, WatchResponse>::default();
    let mut responses = grpc.streaming(requests, method, codec).await?.into_inner();
    match responses.message().await? {
        Some(response) if response.created => Ok(responses),
        other => Err(format!("etcd did not create a watch: {other:?}").into()),
    }
}
