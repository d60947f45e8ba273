//! The CPU time and context switches of each thread, from `/proc/PID/task/TID/schedstat`.

use std::collections::BTreeMap;
use std::{fs, io};

use tokio::time::Instant;

/// The scheduler's counters for all threads of several processes, at one time.
#[derive(Debug)]
pub struct Threads {
    time: Instant,
    by_id: BTreeMap<u32, Thread>,
}

/// The counters of one thread.
#[derive(Debug)]
struct Thread {
    process: u32,
    name: String,
    /// Time spent on a processor, in nanoseconds.
    cpu_ns: u64,
    /// Number of times that the thread was given a processor.
    switches: u64,
}

/// The work that threads did between two readings. A thread that exited in between is left out.
#[derive(Debug)]
pub struct Activity {
    seconds: f64,
    threads: Vec<Thread>,
}

impl Threads {
    /// Reads the counters.
    ///
    /// # Errors
    /// A process is not running, or the kernel keeps no scheduler statistics.
    pub fn read(processes: &[u32]) -> io::Result<Threads> {
        let (time, mut by_id) = (Instant::now(), BTreeMap::new());
        for &process in processes {
            let known = by_id.len();
            for id in thread_ids(process)? {
                // A thread may exit after it was listed.
                by_id.extend(Thread::read(process, id).map(|thread| (id, thread)));
            }
            if by_id.len() == known {
                let problem = format!("the threads of process {process} have no schedstat");
                return Err(io::Error::other(problem));
            }
        }
        Ok(Threads { time, by_id })
    }

    /// Returns the work done since `before`.
    pub fn since(self, before: &Threads) -> Activity {
        let threads = self.by_id.into_iter().map(|(id, mut thread)| {
            if let Some(old) = before.by_id.get(&id) {
                thread.cpu_ns = thread.cpu_ns.saturating_sub(old.cpu_ns);
                thread.switches = thread.switches.saturating_sub(old.switches);
            }
            thread
        });
        Activity {
            seconds: (self.time - before.time).as_secs_f64(),
            threads: threads.collect(),
        }
    }
}

impl Thread {
    fn read(process: u32, id: u32) -> Option<Thread> {
        let read = |file| fs::read_to_string(format!("/proc/{process}/task/{id}/{file}")).ok();
        Thread::parse(process, &read("comm")?, &read("schedstat")?)
    }

    /// The fields of `schedstat` are the time on a processor, the time spent waiting for one, and
    /// the number of time slices.
    fn parse(process: u32, name: &str, schedstat: &str) -> Option<Thread> {
        let mut fields = schedstat.split_whitespace();
        Some(Thread {
            process,
            name: name.trim_end().to_owned(),
            cpu_ns: fields.next()?.parse().ok()?,
            switches: fields.nth(1)?.parse().ok()?,
        })
    }
}

impl Activity {
    /// Returns the average number of cores that all threads used.
    pub fn cores(&self) -> f64 {
        self.cores_of(|_| true)
    }

    /// Returns the average number of cores used by the threads whose name satisfies `is_wanted`.
    pub fn cores_of(&self, is_wanted: fn(&str) -> bool) -> f64 {
        let wanted = self.threads.iter().filter(|thread| is_wanted(&thread.name));
        wanted.map(|thread| thread.cpu_ns).sum::<u64>() as f64 / 1e9 / self.seconds
    }

    /// Returns the context switches per second of all threads.
    pub fn switches_per_second(&self) -> f64 {
        let switches = self.threads.iter().map(|thread| thread.switches);
        switches.sum::<u64>() as f64 / self.seconds
    }

    /// Returns the largest share that one wanted thread has of the CPU time of its process's wanted
    /// threads. Returns `None` unless each process with such threads has exactly `count` of them.
    pub fn busiest_share(&self, is_wanted: fn(&str) -> bool, count: usize) -> Option<f64> {
        let mut by_process: BTreeMap<u32, Vec<u64>> = BTreeMap::new();
        for thread in self.threads.iter().filter(|thread| is_wanted(&thread.name)) {
            let times = by_process.entry(thread.process).or_default();
            times.push(thread.cpu_ns);
        }
        let shares = by_process.values().map(|times| {
            let busiest = times.iter().max().filter(|_| times.len() == count)?;
            Some(*busiest as f64 / times.iter().sum::<u64>().max(1) as f64)
        });
        let shares: Vec<f64> = shares.collect::<Option<_>>()?;
        shares.into_iter().reduce(f64::max)
    }
}

/// Lists the threads of a process.
pub(super) fn thread_ids(process: u32) -> io::Result<Vec<u32>> {
    let mut ids = Vec::new();
    for entry in fs::read_dir(format!("/proc/{process}/task"))? {
        let name = entry?.file_name();
        ids.push(name.to_string_lossy().parse().map_err(io::Error::other)?);
    }
    Ok(ids)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Instant, Thread, Threads};

    fn threads(time: Instant, lines: &[(u32, u32, &str, &str)]) -> Threads {
        let parsed = lines.iter().map(|&(process, id, name, schedstat)| {
            let thread = Thread::parse(process, name, schedstat);
            (id, thread.expect("three numbers"))
        });
        let by_id = parsed.collect();
        Threads { time, by_id }
    }

    #[test]
    fn new_threads_count_from_zero_and_exited_threads_are_ignored() {
        let start = Instant::now();
        let before = [(1, 1, "log\n", "500000000 7 10\n"), (1, 2, "old", "9 9 9")];
        let after = [
            (1, 1, "log\n", "1500000000 8 40\n"),
            (1, 3, "new", "500000000 0 10"),
        ];
        let end = start + Duration::from_secs(2);
        let activity = threads(end, &after).since(&threads(start, &before));
        assert_eq!(activity.cores(), 0.75);
        assert_eq!(activity.cores_of(|name| name == "log"), 0.5);
        assert_eq!(activity.switches_per_second(), 20.0);
    }

    #[test]
    fn the_busiest_share_comes_from_the_least_balanced_process() {
        let after = [
            (1, 1, "shard-0", "500 0 0"),
            (1, 2, "shard-1", "500 0 0"),
            (5, 5, "shard-0", "10 0 0"),
            (5, 6, "shard-1", "30 0 0"),
            (5, 7, "log", "900 0 0"),
        ];
        let now = Instant::now();
        let activity = threads(now, &after).since(&threads(now, &[]));
        let is_shard = |name: &str| name.starts_with("shard-");
        assert_eq!(activity.busiest_share(is_shard, 2), Some(0.75));
        assert_eq!(activity.busiest_share(is_shard, 4), None);
    }
}
