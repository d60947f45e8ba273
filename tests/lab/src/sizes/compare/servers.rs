//! Runs the phases on a server, through Redis's protocol. The clients are outside its control group.

use std::path::Path;
use std::process::Command;

use bytes::Bytes;
use redis::Connection;
use tinykv_harness::{Cluster, Node, Site, free_ports};

use super::row;
use super::workload::{Phase, READERS, SCAN_KEYS, Session, Workload};
use crate::processes::{Processes, retry_until_ready};
use crate::program;
use crate::sizes::Outcome;
use crate::sizes::stores::{processes, settle, written_bytes};

/// The settings that fit Kvrocks into the memory. It keeps its default of not syncing writes.
const KVROCKS_FLAGS: &str = "--bind 127.0.0.1 --workers 2 --rocksdb.block_cache_size 64 \
    --rocksdb.write_buffer_size 16 --rocksdb.max_write_buffer_number 4 --rocksdb.wal_size_limit_mb 256";

pub(super) fn measure_store(workload: Workload, site: &Site) -> Outcome<String> {
    let mut cluster = Cluster::new(&program::ctl()?, 1, 1)?;
    cluster
        .site(Node::Store(0))
        .control_group
        .clone_from(&site.control_group);
    cluster.start_stores(1);
    let cells = measure(
        workload,
        &cluster.resp()[0],
        processes(&cluster)[0],
        cluster.data_dir(Node::Store(0)),
    );
    cells.map_err(|it| format!("{it}\n{}", cluster.logs()).into())
}

pub(super) fn measure_kvrocks(workload: Workload, site: &Site) -> Outcome<String> {
    let (mut server, port) = (Processes::new(&std::env::temp_dir())?, free_ports(1)?[0]);
    let mut command = Command::new("kvrocks");
    command
        .args(KVROCKS_FLAGS.split(' '))
        .args(["--port", &port.to_string(), "--dir"])
        .arg(server.dir());
    site.prepare(&mut command)?;
    server.start(command, drop)?;
    let cells = measure(
        workload,
        &format!("127.0.0.1:{port}"),
        server.ids()[0],
        server.dir(),
    );
    cells.map_err(|it| format!("{it}\n{}", server.logs()).into())
}

pub(super) fn settle_blocking(process: u32) -> Outcome {
    block_on(settle(&[process]))?
}

fn block_on<T>(work: impl Future<Output = T>) -> Outcome<T> {
    Ok(tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?
        .block_on(work))
}

fn measure(workload: Workload, address: &str, process: u32, dir: &Path) -> Outcome<String> {
    let client = redis::Client::open(format!("redis://{address}"))?;
    block_on(retry_until_ready(async || {
        client.get_connection().map_err(|it| it.to_string())
    }))??;
    row(workload, dir, &mut |phase| {
        let sessions = (0..READERS).map(|_| Ok(Box::new(client.get_connection()?) as _));
        let speed = workload.drive(phase, sessions.collect::<Outcome<_>>()?)?;
        settle_blocking(process)?;
        Ok((speed, written_bytes(&[process])?))
    })
}

impl Session for Connection {
    fn put(&mut self, phase: Phase, pairs: Vec<(String, Bytes)>) -> Outcome {
        let (mut pipeline, pairs) = (
            redis::pipe(),
            Vec::from_iter(pairs.iter().map(|(key, value)| (key, &value[..]))),
        );
        if phase == Phase::Load {
            pipeline.cmd("MSET").arg(&pairs);
        } else {
            for pair in &pairs {
                pipeline.cmd("SET").arg(pair);
            }
        }
        Ok(pipeline.exec(self)?)
    }

    fn get(&mut self, key: &str) -> Outcome<bool> {
        Ok(redis::cmd("GET")
            .arg(key)
            .query::<Option<Vec<u8>>>(self)?
            .is_some())
    }

    fn scan(&mut self, prefix: &str) -> Outcome<usize> {
        let (mut cursor, mut keys) = (None, Vec::new());
        while keys.len() < SCAN_KEYS && cursor.as_deref() != Some("0") {
            let arguments = (
                cursor.as_deref().unwrap_or("0"),
                "MATCH",
                format!("{prefix}*"),
                "COUNT",
                SCAN_KEYS,
            );
            let (next, page): (String, Vec<String>) =
                redis::cmd("SCAN").arg(arguments).query(self)?;
            cursor = Some(next);
            keys.extend(page);
        }
        Ok(redis::cmd("MGET")
            .arg(keys)
            .query::<Vec<Option<Vec<u8>>>>(self)?
            .iter()
            .flatten()
            .count())
    }
}
