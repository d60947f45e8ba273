//! A store's settings. A flag overrides the environment (`TINYKV_<FLAG>`), which overrides the TOML
//! file.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::Parser;
use tinykv_client::Address;
use tinykv_process::failure::Failure;
use tinykv_process::reachable::{is_unspecified, reachable_address};
use tinykv_process::security::{RedisPortArgs, SecurityArgs};
use tinykv_process::settings::{CommonArgs, Switch};
use tinykv_redis::FlushableDatabases;
use tinykv_redis::discovery::Endpoint;

use crate::regions::integrity::Schedule;
use crate::regions::load_split::watch::Thresholds;

pub(crate) use tinykv_process::settings::ByteSize;

/// A TinyKV store: holds region replicas, and serves TiKV's API and TinyKV's own.
///
/// A new store gets its identity from the placement driver and writes it to its data directory,
/// which then belongs to that store and that cluster. If the placement driver is unreachable, the
/// store logs this once and retries twice a second indefinitely. A new store serves nothing until
/// it has its identity. An existing store keeps serving its regions, provided it knows the
/// addresses of the other stores.
///
/// Exit codes: 0 clean shutdown; 2 invalid settings or an address in use; 3 the data directory is
/// locked, damaged, or belongs to another cluster; 70 a panic; 74 the disk failed to persist data.
#[derive(Parser, Clone, Debug, PartialEq, Eq)]
#[command(name = "tinykv-store")]
pub struct Settings {
    /// Settings shared by all TinyKV processes.
    #[command(flatten)]
    pub common: CommonArgs,

    /// Address to listen on: gRPC for clients and stores, /livez, /readyz and /metrics over HTTP
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:20160")]
    pub addr: SocketAddr,

    /// Address at which clients and other stores reach this store [default: --addr]
    #[arg(long, value_name = "HOST:PORT", value_parser = advertised_address)]
    pub advertise_addr: Option<Address>,

    /// Address to listen on for the Redis protocol, usually port 6380 [default: none]
    ///
    /// redis-cli and telnet can then read and write all keys of the cluster through this store.
    /// An address beyond loopback needs certificates or --insecure.
    #[arg(long, value_name = "IP:PORT")]
    pub resp_addr: Option<SocketAddr>,

    /// Logins without TLS on the Redis port.
    #[command(flatten)]
    pub resp_security: RedisPortArgs,

    /// Address that Sentinel and cluster-mode clients are given for this store [default:
    /// --resp-addr, with the host of --advertise-addr]
    #[arg(long, value_name = "HOST:PORT", value_parser = advertised_address)]
    pub resp_advertise_addr: Option<Address>,

    /// Second port at the address of --resp-addr, usually 26380, that only directs clients to a store
    /// [default: none]
    ///
    /// Sentinel clients for .NET and cluster-mode clients for PHP need it.
    #[arg(long, value_name = "PORT")]
    pub resp_discovery_port: Option<u16>,

    /// Names under which Sentinel clients ask for their master, separated by commas
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', default_value = "mymaster", value_parser = sentinel_name)]
    pub resp_sentinel_names: Vec<String>,

    /// Whether this store also answers Redis clients that are in cluster mode
    #[arg(long, value_name = "on|off", value_enum, default_value_t = Switch::Off)]
    pub resp_cluster: Switch,

    /// Databases that Redis clients may empty with FLUSHDB, separated by commas; `on` allows all, and
    /// FLUSHALL
    #[arg(
        long,
        value_name = "on|off|DB,…",
        value_delimiter = ',',
        default_value = "off"
    )]
    pub resp_flush: Vec<FlushableDatabases>,

    /// Whether this store accepts and runs the Lua scripts of Redis clients
    #[arg(long, value_name = "on|off", value_enum, default_value_t = Switch::On)]
    pub resp_scripts: Switch,

    /// Work after which a Redis command, transaction or script fails and changes nothing
    #[arg(long, value_name = "MS", default_value_t = 15_000, value_parser = clap::value_parser!(u64).range(100..=25_000))]
    pub resp_time_limit_ms: u64,

    /// Members of the placement driver, separated by commas
    #[arg(
        long,
        value_name = "HOST:PORT,…",
        value_delimiter = ',',
        default_value = "127.0.0.1:2379"
    )]
    pub placement: Vec<Address>,

    /// Data directory of this store; created if missing
    #[arg(long, value_name = "DIR")]
    pub data_dir: PathBuf,

    /// File with the keys that encrypt backups and archives, one a line; the first encrypts, and all
    /// decrypt [default: none]
    #[arg(long, value_name = "FILE")]
    pub backup_key_file: Option<OsString>,

    /// Split a region when it reaches this size on disk: bytes, or a number with KiB, MiB or GiB; 0
    /// for never
    #[arg(long, value_name = "SIZE", default_value = "96MiB")]
    pub region_split_size: ByteSize,

    /// Split a region that serves this many requests per second for five seconds, if a split would
    /// divide the load; each key of a batch counts as a request; 0 for never [default: 2500, but only
    /// if the region's shard or store is at its limit and another has room]
    #[arg(long, value_name = "REQUESTS")]
    pub region_split_qps: Option<u64>,

    /// Like --region-split-qps, but for bytes read and written per second: bytes, or a number with
    /// KiB, MiB or GiB; 0 for never
    #[arg(long, value_name = "SIZE", default_value = "30MiB")]
    pub region_split_flow: ByteSize,

    /// Seconds without a request after which a region hibernates and sends no heartbeats until its
    /// next request; 0 for never
    #[arg(long, value_name = "SECONDS", default_value_t = 30)]
    pub hibernate_after_s: u32,

    /// Whether leaders serve reads under a lease, without contacting a majority
    ///
    /// This saves a round trip. Use `on` only if no machine is ever paused together with its clock.
    #[arg(long, value_name = "on|off", value_enum, default_value_t = Switch::Off)]
    pub lease_reads: Switch,

    /// Number of threads that run the Raft groups of regions, from 1 to 256 [default: half of the
    /// processors, at least 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=256))]
    pub shards: Option<u16>,

    /// Seconds between verifications of all files of this store; 0 for never
    #[arg(long, value_name = "SECONDS", default_value_t = 604_800)]
    pub verify_every_s: u32,

    /// Seconds between comparisons of the replicas of each region; 0 for never
    #[arg(long, value_name = "SECONDS", default_value_t = 604_800)]
    pub compare_every_s: u32,

    /// MiB per second that a verification or a scheduled comparison reads
    #[arg(long, value_name = "MIB", default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..))]
    pub verify_mib_per_s: u32,

    /// Log a call as slow if it takes at least this many milliseconds
    #[arg(long, value_name = "MS", default_value_t = 500)]
    pub slow_log_ms: u64,

    /// OpenTelemetry collector to send traces to over gRPC, usually port 4317 [default: none]
    #[arg(long, value_name = "HOST:PORT")]
    pub otlp_endpoint: Option<Address>,

    /// Trace one in N requests, and all slow requests
    #[arg(long, value_name = "N", default_value = "100")]
    pub trace_one_in: std::num::NonZeroU64,

    /// Location labels of this store: KEY=VALUE, separated by commas
    #[arg(long, value_name = "KEY=VALUE,…", value_delimiter = ',')]
    pub labels: Vec<Label>,
}

impl Settings {
    /// Returns the security settings of all ports.
    pub(crate) fn security(&self) -> SecurityArgs {
        SecurityArgs {
            redis: self.resp_security.clone(),
            ..self.common.security.clone()
        }
    }

    /// Returns the schedule of a search for damage, unless it is switched off.
    pub(crate) fn schedule(&self, every_s: u32) -> Option<Schedule> {
        (every_s > 0).then(|| Schedule {
            interval: Duration::from_secs(every_s.into()),
            bytes_per_s: u64::from(self.verify_mib_per_s) << 20,
        })
    }

    /// Validates the settings beyond what parsing the individual flags checks.
    ///
    /// # Errors
    /// Returns [`Failure::Configuration`] with a one-sentence explanation.
    pub fn validate(&self) -> Result<(), Failure> {
        for (flag, address) in [
            ("--advertise-addr", &self.advertise_addr),
            ("--resp-advertise-addr", &self.resp_advertise_addr),
        ] {
            let advertised = address.as_ref().map(ToString::to_string);
            if let Some(address) = advertised.filter(|address| is_unspecified(address)) {
                return Err(Failure::configuration(format!(
                    "{flag} {address} cannot be reached by others: name an address of this host"
                )));
            }
        }
        let security = &self.common.security;
        security.check_listen_address("--addr", self.addr)?;
        // The discovery port shares this interface.
        if let Some(address) = self.resp_addr {
            security.check_listen_address("--resp-addr", address)?;
        }
        if self.resp_discovery_port.is_some() && self.resp_addr.is_none() {
            return Err(Failure::configuration(
                "--resp-discovery-port needs --resp-addr",
            ));
        }
        if (1..SPLIT_SIZE_MIN).contains(&self.region_split_size.0) {
            return Err(Failure::configuration(format!(
                "--region-split-size of {} bytes is too small; at least {} KiB, or 0 for never",
                self.region_split_size.0,
                SPLIT_SIZE_MIN >> 10
            )));
        }
        if let Some(requests @ 1..SPLIT_QPS_MIN) = self.region_split_qps {
            return Err(Failure::configuration(format!(
                "--region-split-qps of {requests} requests a second is too small; at least \
                 {SPLIT_QPS_MIN}, or 0 for never"
            )));
        }
        if (1..SPLIT_FLOW_MIN).contains(&self.region_split_flow.0) {
            return Err(Failure::configuration(format!(
                "--region-split-flow of {} bytes a second is too small; at least {} KiB, or 0 for \
                 never",
                self.region_split_flow.0,
                SPLIT_FLOW_MIN >> 10
            )));
        }
        for (position, label) in self.labels.iter().enumerate() {
            if self.labels[..position]
                .iter()
                .any(|other| other.key == label.key)
            {
                return Err(Failure::configuration(format!(
                    "--labels names `{}` twice",
                    label.key
                )));
            }
        }
        Ok(())
    }

    /// Returns the load thresholds for splitting a region.
    pub fn load_thresholds(&self) -> Thresholds {
        Thresholds {
            requests_per_s: self.region_split_qps.unwrap_or(SPLIT_QPS_DEFAULT),
            needs_relief: self.region_split_qps.is_none(),
            bytes_per_s: self.region_split_flow.0,
        }
    }

    /// Returns the number of idle ticks of length `tick` after which a region hibernates, or `None`
    /// for never.
    pub fn hibernate_after_ticks(&self, tick: Duration) -> Option<u32> {
        let after = Duration::from_secs(u64::from(self.hibernate_after_s));
        let ticks = after.as_millis() / tick.as_millis().max(1);
        (ticks > 0).then(|| u32::try_from(ticks).unwrap_or(u32::MAX))
    }

    /// Returns the address to advertise for a Redis port that listens on `bound`.
    pub(crate) fn resp_endpoint(&self, bound: SocketAddr) -> Endpoint {
        let parse = |address: &dyn ToString| {
            Endpoint::parse(&address.to_string()).expect("an address has a port")
        };
        let shares_interface = bound.ip().is_unspecified() || bound.ip() == self.addr.ip();
        match (&self.resp_advertise_addr, &self.advertise_addr) {
            (Some(address), _) => parse(address),
            (None, Some(address)) if shares_interface => Endpoint {
                port: bound.port(),
                ..parse(address)
            },
            (None, _) => parse(&reachable_address(bound)),
        }
    }

    /// Returns the address to advertise for a store that listens on `bound` (the address with its
    /// actual port).
    pub fn advertised(&self, bound: SocketAddr) -> String {
        match &self.advertise_addr {
            Some(address) => address.to_string(),
            None => reachable_address(bound).to_string(),
        }
    }
}

/// Parses the advertised address. Replaces the parser's own errors, which refer to placement
/// addresses.
fn advertised_address(text: &str) -> Result<Address, String> {
    text.parse().map_err(|_| "expected HOST:PORT".to_owned())
}

/// Parses a name for Sentinel, whose events separate their fields by spaces.
fn sentinel_name(text: &str) -> Result<String, String> {
    if !text.is_empty() && text.bytes().all(|it| it.is_ascii_graphic()) {
        Ok(text.to_owned())
    } else {
        Err("expected a name in ASCII, without spaces".to_owned())
    }
}

/// Minimum split size in bytes. Splitting smaller regions would cost more than it gains.
const SPLIT_SIZE_MIN: u64 = 64 << 10;
/// Minimum load thresholds for splitting. Any store can serve this much load in one region.
const SPLIT_QPS_MIN: u64 = 50;
/// The threshold without `--region-split-qps`.
const SPLIT_QPS_DEFAULT: u64 = 2_500;
const SPLIT_FLOW_MIN: u64 = 64 << 10;

/// One `key=value` of `--labels`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Label {
    /// The label's name, for example `zone`.
    pub key: String,
    /// The label's value for this store.
    pub value: String,
}

impl FromStr for Label {
    type Err = String;

    fn from_str(text: &str) -> Result<Label, String> {
        let expected = || Err("expected KEY=VALUE".to_owned());
        let Some((key, value)) = text.trim().split_once('=') else {
            return expected();
        };
        if key.is_empty() || value.is_empty() || value.contains('=') {
            return expected();
        }
        Ok(Label {
            key: key.to_owned(),
            value: value.to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use tinykv_replica::ShardConfig;

    use super::*;

    fn address(text: &str) -> Address {
        text.parse().expect("an address")
    }

    fn parse(arguments: &[&str]) -> Result<Settings, String> {
        let mut all = vec!["tinykv-store", "--data-dir", "d"];
        all.extend(arguments);
        let settings = Settings::try_parse_from(all).map_err(|error| error.to_string())?;
        settings.validate().map_err(|failure| failure.to_string())?;
        Ok(settings)
    }

    #[test]
    fn default_addresses_are_loopback() {
        let settings = parse(&[]).expect("defaults");
        assert_eq!(settings.addr.to_string(), "127.0.0.1:20160");
        assert_eq!(settings.advertised(settings.addr), "127.0.0.1:20160");
        assert_eq!(settings.placement, [address("127.0.0.1:2379")]);
        assert_eq!(settings.labels, []);
        assert_eq!(
            settings.resp_addr, None,
            "several stores on a machine need no thought"
        );
    }

    #[test]
    fn the_hibernation_delay_has_a_default_and_is_configurable() {
        let ticks = |arguments: &[&str]| {
            let settings = parse(arguments).expect("settings");
            settings.hibernate_after_ticks(Duration::from_millis(50))
        };
        assert_eq!(ticks(&[]), Some(ShardConfig::HIBERNATE_AFTER_TICKS));
        assert_eq!(ticks(&["--hibernate-after-s=1"]), Some(20));
        assert_eq!(ticks(&["--hibernate-after-s=0"]), None);
        assert_eq!(ticks(&["--hibernate-after-s=4294967295"]), Some(u32::MAX));
    }

    #[test]
    fn redis_clients_get_an_address_of_the_redis_port() {
        for (flag, bound, expected) in [
            ("--addr=127.0.0.1:1", "[::1]:2", "::1:2"),
            ("--advertise-addr=kv:1", "0.0.0.0:2", "kv:2"),
            ("--advertise-addr=kv:1", "10.0.0.1:2", "10.0.0.1:2"),
            ("--resp-advertise-addr=nat:3", "0.0.0.0:2", "nat:3"),
        ] {
            let (settings, bound) = (parse(&[flag]).expect(flag), bound.parse().expect(bound));
            assert_eq!(settings.resp_endpoint(bound).to_string(), expected);
        }
    }

    #[test]
    fn size_flags_accept_units() {
        let size =
            |text: &str| parse(&["--region-split-size", text]).map(|s| s.region_split_size.0);
        assert_eq!(parse(&[]).map(|s| s.region_split_size.0), Ok(96 << 20));
        assert_eq!(size("0"), Ok(0));
        assert_eq!(size("100000"), Ok(100_000));
        assert_eq!(size("64KiB"), Ok(64 << 10));
        assert_eq!(size("4 MiB"), Ok(4 << 20));
        assert_eq!(size("2GiB"), Ok(2 << 30));
        assert_eq!(size("65536B"), Ok(65_536));
    }

    #[test]
    fn load_split_thresholds_are_configurable() {
        let loads = |arguments: &[&str]| {
            let loads = parse(arguments).expect("settings").load_thresholds();
            (loads.requests_per_s, loads.bytes_per_s)
        };
        assert_eq!(loads(&[]), (2_500, 30 << 20));
        let changed = ["--region-split-qps=50", "--region-split-flow=64KiB"];
        assert_eq!(loads(&changed), (50, 64 << 10));
        let never = ["--region-split-qps=0", "--region-split-flow=0"];
        assert_eq!(loads(&never), (0, 0));
        let unrelieved = |arguments: &[&str]| {
            let loads = parse(arguments).expect("settings").load_thresholds();
            loads.without_relief().requests_per_s
        };
        assert_eq!(unrelieved(&[]), 0);
        assert_eq!(unrelieved(&["--region-split-qps=2500"]), 2_500);
    }

    #[test]
    fn list_flags_are_split_and_url_schemes_are_stripped() {
        let settings = parse(&[
            "--placement=a:1,http://b:2/",
            "--labels=zone=z1,host=h",
            "--advertise-addr=store.example:20160",
        ])
        .expect("lists");
        assert_eq!(settings.placement, [address("a:1"), address("b:2")]);
        assert_eq!(settings.labels[1].value, "h");
        assert_eq!(settings.advertised(settings.addr), "store.example:20160");
    }

    #[test]
    fn errors_name_the_invalid_setting() {
        for (argument, words) in [
            ("--addr=nowhere", "--addr"),
            ("--resp-addr=6380", "--resp-addr"),
            ("--addr=0.0.0.0:1", "--insecure"),
            ("--resp-addr=0.0.0.0:1", "--insecure"),
            ("--resp-discovery-port=26380", "needs --resp-addr"),
            ("--resp-advertise-addr=0.0.0.0:1", "cannot be reached"),
            ("--resp-sentinel-names=a b", "without spaces"),
            ("--region-split-size=96MB", "such as 96MiB"),
            ("--region-split-size=+1", "such as 96MiB"),
            ("--region-split-size=99999999999GiB", "such as 96MiB"),
            ("--region-split-size=1KiB", "at least 64 KiB"),
            ("--region-split-qps=many", "--region-split-qps"),
            ("--region-split-qps=49", "at least 50, or 0 for never"),
            ("--region-split-flow=1KiB", "at least 64 KiB"),
            ("--region-split-flow=30MB", "such as 96MiB"),
            ("--placement=host", "such as host:2379"),
            ("--placement=host:0", "give host:port"),
            ("--placement=:1", "give host:port"),
            ("--advertise-addr=host", "expected HOST:PORT"),
            ("--hibernate-after-s=soon", "--hibernate-after-s"),
            ("--lease-reads=maybe", "--lease-reads"),
            ("--shards=0", "--shards"),
            ("--shards=257", "1..=256"),
            ("--labels=zone", "expected KEY=VALUE"),
            ("--labels=zone=a,zone=b", "--labels names `zone` twice"),
            (
                "--advertise-addr=0.0.0.0:20160",
                "cannot be reached by others",
            ),
        ] {
            let error = parse(&[argument]).expect_err(argument);
            assert!(error.contains(words), "{argument}: {error}");
        }
    }
}
