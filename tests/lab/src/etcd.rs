//! A three-member etcd cluster, accessed over gRPC.

pub(crate) mod messages;

use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use prost::Message;
use tinykv_harness::free_ports;
use tonic::Request;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

use crate::processes::{CommandLogger, Processes, retry_until_ready};

use messages::{PutRequest, PutResponse, StatusRequest, StatusResponse};

pub(crate) const INSTALL_HINT: &str = "etcd comes with `apt install etcd-server`, or with \
    `micromamba create -p DIR -c conda-forge etcd` and then `--etcd DIR/bin/etcd`.";

const MEMBERS: usize = 3;

/// The running members. Dropping this value kills them and removes their data.
pub(crate) struct Etcd {
    pub(crate) processes: Processes,
    /// Connections to the leader, shared by the callers.
    connections: Vec<Channel>,
    /// Number of times that a connection was handed out.
    next_connection: AtomicUsize,
}

impl Etcd {
    /// Starts the members with etcd's default durability: a majority syncs each write before it is
    /// acknowledged.
    pub(crate) async fn start(
        program: &Path,
        dir: &Path,
        connection_count: usize,
        tell: CommandLogger,
    ) -> Result<Etcd, String> {
        let mut processes = Processes::new(dir)?;
        let ports = free_ports(2 * MEMBERS).map_err(|error| error.to_string())?;
        let url = |port: &u16| format!("http://127.0.0.1:{port}");
        let (clients, peers) = ports.split_at(MEMBERS);
        let members: Vec<String> = (0..MEMBERS)
            .map(|number| format!("member{number}={}", url(&peers[number])))
            .collect();
        for number in 0..MEMBERS {
            let (client, peer) = (url(&clients[number]), url(&peers[number]));
            let mut command = Command::new(program);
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
        let address = retry_until_ready(async || leader(clients).await).await;
        let address =
            address.map_err(|problem| format!("{}\netcd: {problem}", processes.logs()))?;
        let mut connections = Vec::new();
        for _ in 0..connection_count.max(1) {
            connections.push(connect(&address).await?);
        }
        Ok(Etcd {
            processes,
            connections,
            next_connection: AtomicUsize::new(0),
        })
    }

    /// Returns each connection to the leader in turn.
    pub(crate) fn connection(&self) -> Channel {
        let turn = self.next_connection.fetch_add(1, Ordering::Relaxed);
        self.connections[turn % self.connections.len()].clone()
    }
}

/// Writes a key.
pub(crate) async fn put(grpc: &mut Grpc<Channel>, key: Bytes, value: Bytes) -> Result<(), String> {
    let request = PutRequest { key, value };
    let _done: PutResponse = call(grpc, "/etcdserverpb.KV/Put", request).await?;
    Ok(())
}

/// Makes a unary call.
pub(crate) async fn call<Q, A>(
    grpc: &mut Grpc<Channel>,
    method: &'static str,
    request: Q,
) -> Result<A, String>
where
    Q: Message + 'static,
    A: Message + Default + 'static,
{
    let ready = grpc.ready().await;
    ready.map_err(|error| error.to_string())?;
    let codec = ProstCodec::<Q, A>::default();
    let method = PathAndQuery::from_static(method);
    let answer = grpc.unary(Request::new(request), method, codec).await;
    let answer = answer.map_err(|status| status.to_string())?;
    Ok(answer.into_inner())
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
        let mut grpc = Grpc::new(connect(&address).await?);
        let status: StatusResponse = call(
            &mut grpc,
            "/etcdserverpb.Maintenance/Status",
            StatusRequest {},
        )
        .await?;
        if status.header.unwrap_or_default().member_id == status.leader {
            return Ok(address);
        }
    }
    Err("no member leads".to_owned())
}
