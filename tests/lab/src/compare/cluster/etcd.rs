//! A three-member etcd cluster, accessed over gRPC.

mod messages;

use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use prost::Message;
use tonic::Request;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

use super::processes::{Processes, until};
use super::system::{Caller, System};
use super::{Settings, Tell};
use tinykv_cluster::free_ports;

use messages::{
    Compare, KeyValue, PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp,
    StatusRequest, StatusResponse, TxnRequest, TxnResponse,
};

pub(super) const REMEDY: &str = "etcd comes with `apt install etcd-server`, or with \
    `micromamba create -p DIR -c conda-forge etcd` and then `--etcd DIR/bin/etcd`.";

const MEMBERS: usize = 3;

/// The comparison target that selects the revision at which a key was last modified.
const MOD_REVISION: i32 = 2;

pub(super) struct Etcd {
    processes: Processes,
    /// Connections to the leader, shared by the callers.
    connections: Vec<Channel>,
    callers: AtomicUsize,
}

/// Starts the members with etcd's default durability: a majority syncs each write before it is
/// acknowledged.
pub(super) async fn start(settings: &Settings, tell: Tell) -> Result<Etcd, String> {
    let mut processes = Processes::new(&settings.dir)?;
    let ports = free_ports(2 * MEMBERS).map_err(|error| error.to_string())?;
    let url = |port: &u16| format!("http://127.0.0.1:{port}");
    let (clients, peers) = ports.split_at(MEMBERS);
    let members: Vec<String> = (0..MEMBERS)
        .map(|number| format!("member{number}={}", url(&peers[number])))
        .collect();
    for number in 0..MEMBERS {
        let (client, peer) = (url(&clients[number]), url(&peers[number]));
        let mut command = Command::new(&settings.etcd);
        command
            .args(["--name", &format!("member{number}")])
            .arg("--data-dir")
            .arg(processes.dir().join(format!("member{number}")))
            .args(["--listen-client-urls", &client])
            .args(["--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &peer])
            .args(["--initial-advertise-peer-urls", &peer])
            .args(["--initial-cluster", &members.join(",")])
            .args(["--logger", "zap", "--log-level", "warn"]);
        processes.start(command, tell)?;
    }
    let address = until(async || leader(clients).await).await;
    let address = address.map_err(|problem| format!("{}\netcd: {problem}", processes.logs()))?;
    let mut connections = Vec::new();
    for _ in 0..settings.etcd_connections.max(1) {
        connections.push(connect(&address).await?);
    }
    Ok(Etcd {
        processes,
        connections,
        callers: AtomicUsize::new(0),
    })
}

async fn connect(address: &str) -> Result<Channel, String> {
    let endpoint = Endpoint::from_shared(address.to_owned());
    let endpoint = endpoint.map_err(|error| error.to_string())?;
    endpoint.connect().await.map_err(|error| error.to_string())
}

/// Returns the client URL of the leader.
async fn leader(ports: &[u16]) -> Result<String, String> {
    for port in ports {
        let address = format!("http://127.0.0.1:{port}");
        let mut caller = EtcdCaller::new(connect(&address).await?);
        let status: StatusResponse = caller
            .call("/etcdserverpb.Maintenance/Status", StatusRequest {})
            .await?;
        if status.header.unwrap_or_default().member_id == status.leader {
            return Ok(address);
        }
    }
    Err("no member leads".to_owned())
}

impl System for Etcd {
    const IS_ORDERED: bool = true;
    const IS_TRANSACTIONAL: bool = true;
    type Caller = EtcdCaller;

    async fn caller(&self) -> Result<EtcdCaller, String> {
        let number = self.callers.fetch_add(1, Ordering::Relaxed);
        let connection = &self.connections[number % self.connections.len()];
        Ok(EtcdCaller::new(connection.clone()))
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
    fn new(channel: Channel) -> EtcdCaller {
        EtcdCaller(Grpc::new(channel))
    }

    async fn call<Q, A>(&mut self, method: &'static str, request: Q) -> Result<A, String>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        let ready = self.0.ready().await;
        ready.map_err(|error| error.to_string())?;
        let codec = ProstCodec::<Q, A>::default();
        let method = PathAndQuery::from_static(method);
        let answer = self.0.unary(Request::new(request), method, codec).await;
        let answer = answer.map_err(|status| status.to_string())?;
        Ok(answer.into_inner())
    }

    async fn transact(
        &mut self,
        compare: Vec<Compare>,
        success: Vec<RequestOp>,
    ) -> Result<TxnResponse, String> {
        let request = TxnRequest { compare, success };
        self.call("/etcdserverpb.KV/Txn", request).await
    }

    async fn range(&mut self, request: RangeRequest) -> Result<RangeResponse, String> {
        self.call("/etcdserverpb.KV/Range", request).await
    }
}

impl Caller for EtcdCaller {
    async fn fill(&mut self, pairs: Vec<(Bytes, Bytes)>) -> Result<(), String> {
        let puts = pairs.into_iter().map(|(key, value)| put(key, value));
        self.transact(Vec::new(), puts.collect()).await.map(drop)
    }

    async fn put(&mut self, key: Bytes, value: Bytes) -> Result<(), String> {
        let request = PutRequest { key, value };
        let _done: PutResponse = self.call("/etcdserverpb.KV/Put", request).await?;
        Ok(())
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
