//! A leader whose machine is paused together with its clocks (C1).

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::time::Duration;

use nix::sys::signal::Signal;
use tinykv_harness::resp::Answer;
use tinykv_harness::{Cluster, Node, pause_between_polls};
use tokio::time::Instant;

use super::{call, connect, lead, preload, receive, send};

/// A woken leader soon hears of its successor. Several readers and rounds make sure that a read comes first.
const READERS: usize = 8;
const ROUNDS: usize = 2;

/// The clocks of one process, which skip the time that it was paused.
pub(super) struct StoppableClock {
    node: Node,
    /// The preloaded library maps this file, which holds `skipped` in nanoseconds.
    file: File,
    skipped: Duration,
}

impl StoppableClock {
    /// Compiles the library, and preloads it into a process that has yet to start.
    pub(super) fn install(cluster: &mut Cluster, node: Node) -> StoppableClock {
        preload(cluster, node, include_str!("stopped_clock.c"));
        let skipped = cluster.log_dir().join("skipped").display().to_string();
        let file = File::create(&skipped).expect("the directory is writable");
        file.set_len(8).expect("the disk has room");
        let variable = ("SKIPPED_TIME_FILE".to_owned(), skipped);
        cluster.site(node).environment.extend([variable]);
        StoppableClock {
            node,
            file,
            skipped: Duration::ZERO,
        }
    }

    /// Runs `meanwhile` while the process and its clocks stand still.
    fn stop_for(&mut self, cluster: &mut Cluster, meanwhile: impl FnOnce()) {
        let stopped = cluster.signal(self.node, Signal::SIGSTOP);
        stopped.expect("the process runs");
        // The clocks would go back if they skipped any time in which a thread still ran.
        let id = cluster.process_id(self.node).expect("the process runs");
        while !is_stopped(id) {
            pause_between_polls();
        }
        let began = Instant::now();
        meanwhile();
        self.skipped += began.elapsed();
        let bytes = (self.skipped.as_nanos() as i64).to_ne_bytes();
        self.file.write_all_at(&bytes, 0).expect("it has room");
        let resumed = cluster.signal(self.node, Signal::SIGCONT);
        resumed.expect("the process exists");
    }
}

pub(super) fn returns_no_overwritten_value(cluster: &mut Cluster, clock: &mut StoppableClock) {
    for round in 0..ROUNDS {
        lead(cluster, "holder", 0);
        let mut writer = connect(cluster, 1);
        let mut readers = [(); READERS].map(|()| connect(cluster, 0));
        let (old, new) = (format!("old-{round}"), format!("new-{round}"));
        call(&mut readers[0], &format!("SET holder {old}"));
        for reader in &mut readers {
            assert_eq!(call(reader, "GET holder"), Answer::bulk(&old));
        }
        clock.stop_for(cluster, || {
            // Unlike a plain `SET`, this one runs only once, however often the store repeats it.
            call(&mut writer, &format!("SET holder {new} EX 600"));
            for reader in &mut readers {
                send(reader, &["GET holder"]);
            }
        });
        for reader in &mut readers {
            assert_ne!(receive(reader), Answer::bulk(&old));
            assert_eq!(call(reader, "GET holder"), Answer::bulk(&new));
        }
    }
}

/// Returns whether all threads of a process are stopped.
fn is_stopped(process: u32) -> bool {
    let threads = fs::read_dir(format!("/proc/{process}/task")).expect("the process exists");
    threads.flatten().all(|thread| {
        let status = fs::read_to_string(thread.path().join("status")).unwrap_or_default();
        status.contains("State:\tT")
    })
}
