//! Runs the client's example programs while they and the stores are killed.

use std::collections::BTreeSet;
use std::error::Error;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tinykv_client::{Options, RawClient};
use tinykv_env::Prng;
use tinykv_harness::operator::split;
use tinykv_harness::{Cluster, Node, scenario};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

const PATIENCE: Duration = Duration::from_secs(60);

/// A program and its cluster.
struct Example {
    program: PathBuf,
    cluster: Cluster,
    client: RawClient,
}

/// A running program. Dropping it kills it.
struct Process {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

fn with_example(name: &str, split_key: &str, test: impl AsyncFnOnce(&mut Example) -> Outcome) {
    let program = crate::binary().with_file_name("examples").join(name);
    if !program.exists() {
        return tinykv_harness::skip(name, "it needs `cargo build --examples`");
    }
    crate::within_limit(async {
        let cluster = scenario::start(Cluster::new(crate::binary(), 1, 3).expect("a plan")).await?;
        split(&cluster.placements(), &[split_key], PATIENCE).await?;
        let client = RawClient::new(&cluster.placements(), Options { deadline: PATIENCE });
        let mut example = Example {
            program,
            cluster,
            client,
        };
        let outcome = Box::pin(test(&mut example)).await;
        outcome.map_err(|error| format!("{error}\n{}", example.cluster.logs()))
    });
}

impl Example {
    async fn start(&self, arguments: &str, input: &str) -> Outcome<Process> {
        let mut child = Command::new(&self.program)
            .args(arguments.split_whitespace())
            .env("TINYKV_PLACEMENT", self.cluster.placements().join(","))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        child
            .stdin
            .take()
            .expect("a pipe")
            .write_all(input.as_bytes())
            .await?;
        let lines = BufReader::new(child.stdout.take().expect("a pipe")).lines();
        Ok(Process { child, lines })
    }

    async fn run(&self, arguments: &str, input: &str) -> Outcome<Vec<String>> {
        let (mut process, mut lines) = (self.start(arguments, input).await?, Vec::new());
        while let Some(line) = process.lines.next_line().await? {
            lines.push(line);
        }
        assert!(
            process.child.wait().await?.success(),
            "{arguments}: {lines:?}"
        );
        Ok(lines)
    }

    async fn kill_and_restart(&mut self, store: usize) -> Outcome {
        self.cluster.kill(Node::Store(store))?;
        self.cluster.start(Node::Store(store))?;
        tinykv_harness::health::wait_until_healthy(
            self.cluster.address(Node::Store(store)),
            PATIENCE,
        )
        .await?;
        Ok(())
    }
}

impl Process {
    async fn expect(&mut self, text: &str) -> Outcome {
        while !self
            .lines
            .next_line()
            .await?
            .ok_or("the program has ended")?
            .contains(text)
        {}
        Ok(())
    }

    fn signal(&self, signal: Signal) {
        let id = self.child.id().expect("it runs").cast_signed();
        kill(Pid::from_raw(id), signal).expect("a process of the test");
    }
}

#[test]
fn the_job_queue_bills_each_job_once() {
    with_example("job_queue", "queue/u", async |queue| {
        let mut paused = Vec::new();
        for round in 0..3 {
            for job in (0..10).chain([0]).map(|it| 10 * round + it) {
                queue
                    .run(&format!("add job-{job} {}", 1 << job), "")
                    .await?;
            }
            let mut leader = queue.start(&format!("work worker-{round}"), "").await?;
            leader.expect("billed").await?;
            // A paused leader later continues with an outdated total.
            leader.signal(if round == 1 {
                Signal::SIGKILL
            } else {
                Signal::SIGSTOP
            });
            paused.push(leader);
            queue.kill_and_restart(round).await?;
        }
        paused.iter().for_each(|it| it.signal(Signal::SIGCONT));
        let mut polls = tokio::time::interval(Duration::from_millis(100));
        while queue.client.count_prefix("queue/waiting/").await? > 0 {
            polls.tick().await;
        }
        assert_eq!(
            queue.run("status", "").await?[1..],
            ["waiting: 0", &format!("billed: {}", (1 << 30) - 1)]
        );
        Ok(())
    });
}

#[test]
fn the_index_matches_its_table_and_no_team_overflows() {
    const ADDRESSES: u64 = 60;
    with_example("unique_index", "\x02b", async |table| {
        let mut random = Prng::new(1);
        for round in 0..3 {
            let mut writers = Vec::new();
            for _ in 0..3 {
                let command = |_| match (
                    random.below(8),
                    random.below(ADDRESSES),
                    random.below(ADDRESSES),
                ) {
                    (0, one, _) => format!("remove a{one}\n"),
                    (1..4, one, other) => format!("rename a{one} a{other}\n"),
                    (_, one, _) => format!("add a{one} team{round}\n"),
                };
                writers.push(
                    table
                        .start("", &String::from_iter((0..2_000).map(command)))
                        .await?,
                );
            }
            writers[0].expect("team").await?;
            table.kill_and_restart(round).await?;
            writers[1].expect("is full").await?;
        }
        let rows = table.run("", "list\n").await?;
        for team in ["team0", "team1", "team2"] {
            assert!(
                rows.iter().filter(|it| it.starts_with(team)).count() <= 5,
                "{rows:?}"
            );
        }
        let finds = String::from_iter((0..ADDRESSES).map(|it| format!("find a{it}\n")));
        let mut found = table.run("", &finds).await?;
        found.retain(|it| !it.ends_with("is unknown"));
        assert!(
            !rows.is_empty() && found.len() == rows.len(),
            "{found:?} {rows:?}"
        );
        assert_eq!(BTreeSet::from_iter(found), BTreeSet::from_iter(rows));
        Ok(())
    });
}

#[test]
fn the_configuration_follows_writes_and_expiry() {
    with_example("cache", "config/m", async |config| {
        let mut server = config.start("", "").await?;
        server.expect("workers: 0").await?;
        for store in 0..3 {
            config.kill_and_restart(store).await?;
            config
                .cluster
                .poll_until(&["put", "config/workers", &format!("1{store}")], |_| true);
            server.expect(&format!("workers: 1{store}")).await?;
        }
        config.client.put("config/banner", "no JSON").await?;
        server.expect("keeping the configuration: banner").await?;
        config.client.put("config/banner", r#""hello""#).await?;
        server = config.start("", "").await?;
        server
            .expect(r#"workers: 12, banner: Some("hello")"#)
            .await?;
        config
            .client
            .expire("config/banner", Some(Duration::from_secs(1)))
            .await?;
        server.expect("banner: None").await
    });
}
