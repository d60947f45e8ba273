//! GETs in Redis's protocol, with several in flight on a connection.

use std::collections::VecDeque;
use std::sync::Arc;

use tinykv_harness::resp;
use tokio::time::Instant;

use super::super::embedded::Random;
use super::Settings;
use super::data::Data;
use super::load::{Operation, Tasks, Workload, expect};
use super::redis::RespCaller;

/// Number of commands in a pipeline.
const PIPELINE_COMMANDS: usize = 16;

/// The way in which a connection is kept busy.
#[derive(Clone, Copy, Debug)]
enum Window {
    /// One caller sends a pipeline, and waits for all its replies.
    Pipeline,
    /// Each of `callers` has one command in flight. As in a multiplexing client, the commands of
    /// callers whose replies arrived together leave together.
    Shared { callers: usize },
}

/// Starts the tasks of [`Operation::PipelinedGet`] or [`Operation::SharedGet`].
pub(super) async fn spawn(
    address: &str,
    work: Workload,
    data: &Arc<Data>,
    settings: &Settings,
) -> Result<Tasks, String> {
    let callers = work.callers;
    let (count, window) = match work.operation {
        Operation::SharedGet => (1, Window::Shared { callers }),
        _ => (callers, Window::Pipeline),
    };
    let mut connections = Vec::new();
    for _ in 0..count {
        connections.push(RespCaller::connect(address).await?);
    }
    let start = Instant::now() + settings.warm_up;
    let end = start + settings.duration;
    let mut tasks = Tasks::new();
    for (number, connection) in (1..).zip(connections) {
        let (data, random) = (Arc::clone(data), Random(0x9E37_79B9_7F4A_7C15 ^ number));
        tasks.spawn(async move { get(connection, window, &data, random, start, end).await });
    }
    Ok(tasks)
}

/// Sends GETs until `end`. Returns the latency, in microseconds, of each one sent after `start`.
async fn get(
    mut connection: RespCaller,
    window: Window,
    data: &Data,
    mut random: Random,
    start: Instant,
    end: Instant,
) -> Result<Vec<u64>, String> {
    let (mut in_flight, mut latencies) = (VecDeque::new(), Vec::new());
    loop {
        let now = Instant::now();
        let count = match window {
            _ if now >= end => 0,
            Window::Pipeline if in_flight.is_empty() => PIPELINE_COMMANDS,
            Window::Shared { callers } if !connection.has_reply() => callers - in_flight.len(),
            _ => 0,
        };
        let mut commands = Vec::new();
        for _ in 0..count {
            commands.extend(resp::command(&[b"GET", &data.uniform(&mut random)]));
            in_flight.push_back(now);
        }
        connection.send(&commands).await?;
        let Some(sent) = in_flight.pop_front() else {
            return Ok(latencies);
        };
        expect(data, connection.receive().await?)?;
        if sent >= start {
            latencies.push(u64::try_from(sent.elapsed().as_micros()).unwrap_or(u64::MAX));
        }
    }
}
