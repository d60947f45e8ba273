//! TLS, identities and grants, on clusters of real processes.

mod audit;
mod backups;
mod bad_input;
mod before_enable;
mod callers;
mod clients;
mod clones;
mod connections;
mod direct;
mod drills;
mod feeds;
mod grants;
mod guide;
mod new_member;
mod plain_logins;
mod rebuild;
mod redis;
mod redis_types;
mod rotation;
pub(crate) mod rpcs;
mod secrets;
mod standby;
mod strangers;
mod tikv_rust;
mod units;

use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::Duration;

use tinykv_client::{Credentials, Options, RawClient, Tls};
use tinykv_env::OsEnv;
use tinykv_harness::{Cluster, Node};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::time::{interval, timeout};

const PROGRAM: &str = env!("CARGO_BIN_EXE_role");
/// A generous timeout, because these tests do not measure speed and share the machine with others.
const PATIENCE: Duration = Duration::from_secs(60);
/// The password that commands read from standard input.
const PASSWORD: &str = "correct: hörse";

/// A cluster whose log directory also holds its certificates and the administrator's profile.
struct Secured {
    cluster: Cluster,
}

impl Secured {
    /// Configures a cluster and creates its certificates. The processes are not yet started or
    /// configured for TLS.
    async fn planned(members: usize, stores: usize) -> Secured {
        let cluster = Cluster::new(Path::new(PROGRAM), members, stores).expect("a plan");
        let secured = Secured { cluster };
        secured.done("cert init --host 127.0.0.1").await;
        secured
    }

    /// Starts a cluster that requires TLS.
    async fn without_users(members: usize, stores: usize) -> Secured {
        Secured::planned(members, stores).await.start().await
    }

    /// Starts another cluster of one member and one store, with this one's certificates and no users.
    async fn second_site(&self) -> Secured {
        let cluster = Cluster::new(Path::new(PROGRAM), 1, 1).expect("a plan");
        let site = Secured { cluster };
        std::os::unix::fs::symlink(self.file("certs"), site.file("certs")).expect("linked");
        site.start().await
    }

    async fn start(mut self) -> Secured {
        for node in self.cluster.nodes() {
            self.set_tls(node, "required");
        }
        self.cluster.start_all().expect("they start");
        self.save_profile().await;
        self.until_healthy().await;
        self
    }

    /// Waits until all writes of `primary` so far are archived or replayed.
    async fn await_cut(&self, primary: &Secured) {
        let now_ms = OsEnv::shared().wall_clock().as_millis() as u64;
        self.until("a cut", async || {
            // An idle cluster writes few batches.
            primary.ctl("del nothing").await;
            let status = self.ctl("archive status -o json").await.stdout;
            let status = serde_json::from_slice::<serde_json::Value>(&status);
            status.is_ok_and(|it| it["cut_ms"].as_u64() > Some(now_ms))
        })
        .await;
    }

    /// Starts one member and one store with authentication enabled. `reader` and `writer` have
    /// grants on `a/`, and `other` on `b/`.
    async fn running() -> Secured {
        let secured = Secured::without_users(1, 1).await;
        for line in [
            "user add admin admin --cluster",
            "user add reader read --prefix a/ --password",
            "user add other write --prefix b/ --password",
            "user add writer write --prefix a/ --password",
            "cert issue writer",
            "auth enable",
        ] {
            secured.done(line).await;
        }
        secured
    }

    fn set_tls(&mut self, node: Node, mode: &str) {
        let file = |name| self.file(name).display().to_string();
        let settings = [
            ("TINYKV_TLS", mode.to_owned()),
            ("TINYKV_TLS_CA", file("certs/ca.crt")),
            ("TINYKV_TLS_CERT", file("certs/process.crt")),
            ("TINYKV_TLS_KEY", file("certs/process.key")),
        ];
        self.cluster.site(node).environment = settings
            .map(|(name, value)| (name.to_owned(), value))
            .into();
    }

    async fn save_profile(&self) {
        self.done("profile save --tls-ca certs/ca.crt --tls-cert certs/admin.crt --tls-key certs/admin.key").await;
    }

    fn file(&self, name: &str) -> PathBuf {
        self.cluster.log_dir().join(name)
    }

    async fn ctl(&self, line: &str) -> Output {
        let mut child = Command::new(PROGRAM)
            .args(line.split(' '))
            .current_dir(self.file(""))
            .env("XDG_CONFIG_HOME", self.file("config"))
            .env("TINYKV_PLACEMENT", self.cluster.placements().join(","))
            .env("TINYKV_PASSWORD", PASSWORD)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .expect("it starts");
        let typed = format!("{PASSWORD}\r\n");
        let _may_have_ended = child
            .stdin
            .take()
            .expect("piped")
            .write_all(typed.as_bytes())
            .await;
        timeout(PATIENCE, child.wait_with_output())
            .await
            .expect(line)
            .expect("its output")
    }

    async fn done(&self, line: &str) -> String {
        let output = self.ctl(line).await;
        assert!(
            output.status.success(),
            "{line}: {output:?}\n{}",
            self.cluster.logs()
        );
        String::from_utf8(output.stdout).expect("text")
    }

    async fn refused(&self, line: &str, sentence: &str) {
        let output = self.ctl(line).await;
        let told = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success() && told.contains(sentence),
            "{line}: {told}"
        );
    }

    async fn until(&self, what: &str, holds: impl AsyncFn() -> bool) {
        let mut look = interval(Duration::from_millis(100));
        let wait = async {
            while !holds().await {
                look.tick().await;
            }
        };
        assert!(
            timeout(PATIENCE, Box::pin(wait)).await.is_ok(),
            "never: {what}\n{}",
            self.cluster.logs()
        );
    }

    async fn until_healthy(&self) {
        for node in self.cluster.nodes() {
            let healthy =
                tinykv_harness::health::wait_until_healthy(self.cluster.address(node), PATIENCE)
                    .await;
            assert_eq!(healthy, Ok(()), "{}", self.cluster.logs());
        }
        self.until("healthy", async || {
            tinykv_harness::shows_started_cluster(&self.ctl("status").await)
        })
        .await;
    }

    fn tls(&self) -> Tls {
        Tls::new(self.file("certs/ca.crt")).expect("the authority")
    }

    fn certificate(&self, name: &str) -> Credentials {
        let file = |kind| self.file(&format!("certs/{name}.{kind}"));
        let tls = Tls::with_certificate(self.file("certs/ca.crt"), file("crt"), file("key"));
        Credentials::certificate(tls.expect("they fit"))
    }

    fn password(&self, user: &str) -> Credentials {
        Credentials::password(self.tls(), user, PASSWORD)
    }

    fn client(&self, credentials: Credentials) -> RawClient {
        RawClient::new_with(
            &self.cluster.placements(),
            Options { deadline: PATIENCE },
            credentials,
        )
    }
}

fn repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}
