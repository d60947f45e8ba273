//! Two clusters of an older release with everything switched on, one the standby of the other.
//!
//! The sites share one directory for their certificates, their keys, the archives and the backups.

use std::path::{Path, PathBuf};

use tempfile::TempDir;
use tinykv_client::{Credentials, Tls};
use tinykv_env::Prng;

use crate::Node;
use crate::chaos::ctl::Ctl;
use crate::chaos::disk::{Kind, prefix};
use crate::chaos::fleet::{Fleet, Requirements, STORES};
use crate::chaos::load::{PREFIX, split_keys};
use crate::chaos::{REPLICATION_TIMEOUT, SPLIT_TIMEOUT};
use crate::health::wait_until_replicated;
use crate::network::{Host, Network};
use crate::operator::split;

/// The file with the keys of archives and backups.
pub(super) const KEY_FILE: &str = "keys";

/// The rule that needs all five stores.
pub(super) const WIDE_RULE: &str = "rule set --prefix c3 --replicas 5";

const RULES: [&str; 3] = [
    "rule set --prefix c1 --leaders zone=z1",
    "rule set --prefix c2 --require zone=z1,zone=z2",
    WIDE_RULE,
];

/// Short enough that old versions, journals and small regions are removed during a run.
const SETTINGS: [&str; 3] = [
    "config set gc_life_ms 300000",
    "config set watch_keep_ms 300000",
    "config set split_merge_interval_ms 120000",
];

/// Regions split at the size of an import, and a damaged table is found within a minute.
const STORE_ARGUMENTS: [&str; 4] = [
    "--memory=256MiB",
    "--region-split-size=8MiB",
    "--verify-every-s=30",
    "--verify-mib-per-s=16",
];

/// Both sites. The fleets come first, so that their processes exit before the directory is removed.
pub(super) struct Sites {
    pub(super) fleets: [Fleet; 2],
    /// The index of the primary in `fleets`.
    pub(super) primary: usize,
    /// The number of the primary's archive. Each promotion begins a new one.
    pub(super) archive: u32,
    /// The operator's `tinykv-ctl`, which is upgraded with the clusters.
    pub(super) operator_program: PathBuf,
    /// The program of this release.
    pub(super) new_program: PathBuf,
    /// The token of the user `app`.
    token: String,
    dir: TempDir,
}

impl Sites {
    /// Configures the processes to run `old`, and starts none.
    pub(super) async fn plan(
        old: &Path,
        new: &Path,
        network: &mut Network,
        random: &mut Prng,
    ) -> Result<Sites, String> {
        let wants = Requirements {
            disks: vec![Kind::Ext4],
            ..Requirements::default()
        };
        let dir = tempfile::Builder::new().prefix(&prefix()).tempdir();
        let mut sites = Sites {
            fleets: [
                Fleet::plan(old, network, Host::Own, &wants, random)?,
                Fleet::plan(old, network, Host::Neighbour, &wants, random)?,
            ],
            primary: 0,
            archive: 0,
            operator_program: old.to_owned(),
            new_program: new.to_owned(),
            token: String::new(),
            dir: dir.map_err(|error| error.to_string())?,
        };
        sites.write_keys(&[new_key(random)])?;
        sites.issue_certificates().await?;
        let (environment, admin) = (sites.environment("process"), sites.certificate("admin")?);
        for Fleet { cluster, .. } in &mut sites.fleets {
            cluster.set_credentials(admin.clone());
            for node in cluster.nodes() {
                cluster.site(node).environment.clone_from(&environment);
            }
            for store in (0..STORES).map(Node::Store) {
                let labels = network.host_at(cluster.address(store)).labels();
                cluster.add_arguments(store, &["--labels", &labels]);
                cluster.add_arguments(store, &STORE_ARGUMENTS);
            }
        }
        Ok(sites)
    }

    async fn issue_certificates(&self) -> Result<(), String> {
        let mut hosts = Vec::new();
        for Fleet { cluster, .. } in &self.fleets {
            let addresses = cluster.nodes().into_iter().map(|it| cluster.address(it));
            hosts.extend(addresses.filter_map(|it| it.split(':').next()));
        }
        let ctl = Ctl {
            environment: Vec::new(),
            ..self.operator(0)
        };
        ctl.run(&format!("cert init --host {}", hosts.join(",")))
            .await?;
        ctl.run("cert issue app").await.map(drop)
    }

    /// Starts the processes, and switches the features on.
    pub(super) async fn start(&mut self) -> Result<(), String> {
        for Fleet { cluster, .. } in &mut self.fleets {
            cluster.start_all().map_err(|error| error.to_string())?;
        }
        for site in 0..self.fleets.len() {
            let ctl = self.operator(site);
            wait_until_replicated(&ctl.placements, STORES, REPLICATION_TIMEOUT).await?;
            ctl.run("user add admin admin --cluster").await?;
            ctl.run("auth enable").await?;
        }

        let primary = self.operator(self.primary);
        let line = format!("user add app write --prefix {PREFIX} --token");
        let user = primary.state(&line).await?;
        let token = user["token"].as_str().ok_or(format!("`{line}`: {user}"))?;
        self.token = token.to_owned();
        let borders = split_keys();
        let borders = Vec::from_iter(borders.iter().map(String::as_str));
        split(&primary.placements, &borders, SPLIT_TIMEOUT).await?;
        for line in RULES.into_iter().chain(SETTINGS) {
            primary.run(line).await?;
        }
        primary.run(&backup_schedule(self.primary)).await?;

        // The older release waits only on request.
        let archive = self.archive_url();
        let line = format!("archive start {archive} --wait");
        primary.until_done(line).await?;
        let line = format!("standby follow {archive} --wait");
        self.operator(self.standby()).until_done(line).await?;
        Ok(())
    }

    /// Returns the index of the standby in `fleets`.
    pub(super) fn standby(&self) -> usize {
        1 - self.primary
    }

    pub(super) fn archive_url(&self) -> String {
        format!("archive-{}", self.archive)
    }

    /// Returns the tool of a site's administrator.
    pub(super) fn operator(&self, site: usize) -> Ctl {
        Ctl {
            program: self.operator_program.clone(),
            placements: self.fleets[site].cluster.placements(),
            environment: self.environment("admin"),
            dir: self.dir.path().to_owned(),
        }
    }

    /// Returns the application's tool at a site. The program logs in with a token, and the Rust clients
    /// with a certificate.
    pub(super) fn application(&self, site: usize) -> Result<Ctl, String> {
        let placements = self.fleets[site].cluster.placements();
        Ok(Ctl {
            program: self.new_program.clone(),
            placements: placements.with_credentials(self.certificate("app")?),
            environment: vec![
                ("TINYKV_TLS_CA".to_owned(), self.path("certs/ca.crt")),
                ("TINYKV_TOKEN".to_owned(), self.token.clone()),
            ],
            dir: self.dir.path().to_owned(),
        })
    }

    /// Returns the URLs at which the application reaches a site's stores by Redis's protocol.
    pub(super) fn redis_urls(&self, site: usize) -> Vec<String> {
        let (token, authority) = (&self.token, self.path("certs/ca.crt"));
        let url = |address| format!("rediss://:{token}@{address}?ssl_ca_certs={authority}");
        self.fleets[site].cluster.resp().iter().map(url).collect()
    }

    /// Returns the lines of the key file.
    pub(super) fn read_keys(&self) -> Result<Vec<String>, String> {
        let text = std::fs::read_to_string(self.path(KEY_FILE));
        let text = text.map_err(|error| error.to_string())?;
        Ok(text.lines().map(str::to_owned).collect())
    }

    /// Replaces the key file atomically.
    pub(super) fn write_keys(&self, keys: &[String]) -> Result<(), String> {
        let replace = || {
            let file = tempfile::NamedTempFile::new_in(&self.dir)?;
            std::fs::write(&file, keys.join("\n"))?;
            file.into_temp_path().persist(self.path(KEY_FILE))?;
            std::io::Result::Ok(())
        };
        replace().map_err(|error| error.to_string())
    }

    /// Returns the variable that names the key file.
    pub(super) fn key_variable(&self) -> (String, String) {
        ("TINYKV_BACKUP_KEY_FILE".to_owned(), self.path(KEY_FILE))
    }

    /// Returns the variables of a program that has the certificate `name`.
    fn environment(&self, name: &str) -> Vec<(String, String)> {
        let variables = ["TINYKV_TLS_CA", "TINYKV_TLS_CERT", "TINYKV_TLS_KEY"].map(str::to_owned);
        let variables = variables.into_iter().zip(self.tls_files(name));
        variables.chain([self.key_variable()]).collect()
    }

    /// Returns the credentials of the certificate `name`.
    pub(super) fn certificate(&self, name: &str) -> Result<Credentials, String> {
        let [authority, certificate, key] = self.tls_files(name);
        let tls = Tls::with_certificate(authority, certificate, key);
        Ok(Credentials::certificate(tls.map_err(|it| it.to_string())?))
    }

    fn tls_files(&self, name: &str) -> [String; 3] {
        ["ca.crt", &format!("{name}.crt"), &format!("{name}.key")]
            .map(|file| self.path(&format!("certs/{file}")))
    }

    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }
}

/// Returns the target of a site's backups. A target belongs to one cluster.
pub(super) fn backup_url(site: usize) -> String {
    format!("backups-{site}")
}

/// Returns the command that schedules a site's backups.
pub(super) fn backup_schedule(site: usize) -> String {
    let url = backup_url(site);
    format!("backup schedule {url} --every 1m --keep 3 --with-users --with-settings")
}

/// Returns a line for the key file.
pub(super) fn new_key(random: &mut Prng) -> String {
    let parts = [(); 4].map(|()| format!("{:016x}", random.next_u64()));
    parts.concat()
}
