//! The security flags of stores and placement members.

use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::path::PathBuf;

use tinykv_tls::{Certificate, Credentials, PROCESS_UNIT, Tls};

use super::RedisPortArgs;
use crate::failure::Failure;

/// Security settings common to all processes.
#[derive(clap::Args, Clone, Debug, Default, PartialEq, Eq)]
pub struct SecurityArgs {
    /// Allow listening beyond loopback without requiring TLS; every program that reaches a port may
    /// then read, write and administer the cluster
    #[arg(long)]
    pub insecure: bool,

    /// Trusted CA certificates in PEM format; reloaded when the file changes
    #[arg(long, value_name = "FILE")]
    pub tls_ca: Option<PathBuf>,

    /// Certificate of this process, used on all its ports; reloaded when the file changes
    #[arg(long, value_name = "FILE")]
    pub tls_cert: Option<PathBuf>,

    /// Private key for --tls-cert
    #[arg(long, value_name = "FILE")]
    pub tls_key: Option<PathBuf>,

    /// Whether connections must use TLS [default: required if certificates are given]
    #[arg(long, value_name = "MODE", value_enum)]
    pub tls: Option<TlsMode>,

    /// Comma-separated certificate names that identify stores and placement members, in addition to
    /// certificates with OU=tinykv-process
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    pub tls_process_names: Vec<String>,

    /// Further host names under which browsers and other HTTP clients get pages without TLS, such as a
    /// proxy's; IP addresses, localhost and the advertised name are always allowed
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', value_parser = host_name)]
    pub allowed_hosts: Vec<String>,

    /// Maximum number of open connections per IP address [default: 4096 with certificates,
    /// otherwise unlimited]
    #[arg(long, value_name = "N")]
    pub connections_per_address: Option<NonZeroUsize>,

    /// Audit log file, with one JSON line per administrative change or denied request [default:
    /// audit.log in the data directory if certificates are given]
    #[arg(long, value_name = "FILE")]
    pub audit_log: Option<PathBuf>,

    /// The settings of the Redis port, which only a store has flags for.
    #[arg(skip)]
    pub redis: RedisPortArgs,
}

/// Whether connections must use TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum TlsMode {
    /// Accept connections with or without TLS, while migrating a cluster to TLS
    Optional,
    /// Accept only authenticated TLS connections
    Required,
}

impl SecurityArgs {
    /// Reads the certificates with which this process connects to others.
    ///
    /// # Errors
    /// [`Failure::Configuration`] with one sentence that names the file or the flag.
    pub fn credentials(&self) -> Result<Credentials, Failure> {
        let (authority, certificate, key) = match (&self.tls_ca, &self.tls_cert, &self.tls_key) {
            (None, None, None) if self.tls.is_none() => return Ok(Credentials::default()),
            (Some(authority), Some(certificate), Some(key)) => (authority, certificate, key),
            _ => {
                return Err(Failure::configuration(
                    "TLS needs all of --tls-ca, --tls-cert and --tls-key: `tinykv-ctl cert init --host HOST` \
                     makes them",
                ));
            }
        };
        let rules = self.clone();
        let is_process = move |own: &Certificate| {
            if rules.is_process(own) {
                Ok(())
            } else {
                Err(format!(
                    "is a user's certificate: issue one with --host, which has OU={PROCESS_UNIT}, or give its \
                 name to --tls-process-names of all processes"
                ))
            }
        };
        let tls = Tls::with_certificate(authority, certificate, key)
            .and_then(|tls| tls.requiring(is_process))
            .map_err(Failure::configuration)?;
        Ok(if self.requires_tls() {
            Credentials::certificate(tls)
        } else {
            Credentials::opportunistic(tls)
        })
    }

    /// Checks that the process may listen on `address`, the value of `flag`.
    ///
    /// # Errors
    /// [`Failure::Configuration`] if other hosts could connect without TLS, and `--insecure` is not given.
    pub fn check_listen_address(&self, flag: &str, address: SocketAddr) -> Result<(), Failure> {
        if address.ip().to_canonical().is_loopback() || self.requires_tls() || self.insecure {
            return Ok(());
        }
        let protection = match self.tls {
            Some(TlsMode::Optional) => "require certificates by removing --tls optional",
            _ => "give certificates (--tls-ca, --tls-cert and --tls-key)",
        };
        Err(Failure::configuration(format!(
            "{flag} {address} is beyond loopback: {protection}, or serve every host that reaches it \
             without TLS with --insecure (TINYKV_INSECURE=true); see docs/security.md"
        )))
    }

    /// Returns the command-line flags that give another process the same security settings.
    pub(crate) fn flags(&self) -> Vec<String> {
        let files = [
            ("ca", &self.tls_ca),
            ("cert", &self.tls_cert),
            ("key", &self.tls_key),
        ]
        .into_iter();
        files
            .filter_map(|(name, path)| Some(format!("--tls-{name}={}", path.as_ref()?.display())))
            .chain((self.tls == Some(TlsMode::Optional)).then(|| "--tls=optional".to_owned()))
            .chain(
                self.tls_process_names
                    .iter()
                    .map(|name| format!("--tls-process-names={name}")),
            )
            .chain(
                self.connections_per_address
                    .map(|max| format!("--connections-per-address={max}")),
            )
            .chain(
                self.allowed_hosts
                    .iter()
                    .map(|name| format!("--allowed-hosts={name}")),
            )
            .chain(self.insecure.then(|| "--insecure".to_owned()))
            .chain(self.redis.flags())
            .collect()
    }

    pub(super) fn requires_tls(&self) -> bool {
        self.tls_cert.is_some() && self.tls != Some(TlsMode::Optional)
    }

    pub(super) fn is_process(&self, certificate: &Certificate) -> bool {
        let name = &certificate.name;
        certificate.is_process || (!name.is_empty() && self.tls_process_names.contains(name))
    }
}

fn host_name(text: &str) -> Result<String, String> {
    let is_valid = |it: u8| it.is_ascii_alphanumeric() || b"-._".contains(&it);
    if !text.is_empty() && text.bytes().all(is_valid) {
        Ok(text.to_owned())
    } else {
        Err("expected a host name, without a scheme, a port or a wildcard".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    const CERTIFICATES: &str = "--tls-ca=a --tls-cert=b --tls-key=c";

    #[derive(Parser)]
    struct Trial {
        #[command(flatten)]
        security: SecurityArgs,
    }

    fn parse(flags: &str) -> SecurityArgs {
        Trial::parse_from(std::iter::once("trial").chain(flags.split_whitespace())).security
    }

    fn check(flags: &str, address: &str) -> Result<(), Failure> {
        parse(flags).check_listen_address("--addr", address.parse().expect("an address"))
    }

    #[test]
    fn loopback_needs_no_flag() {
        for address in [
            "127.0.0.1:1",
            "127.9.9.9:1",
            "[::1]:1",
            "[::ffff:127.0.0.1]:1",
        ] {
            assert_eq!(check("", address), Ok(()), "{address}");
        }
    }

    #[test]
    fn other_addresses_need_required_tls_or_insecure() {
        let optional = format!("{CERTIFICATES} --tls=optional");
        for address in [
            "0.0.0.0:1",
            "10.0.0.1:1",
            "[::]:1",
            "[fe80::1]:1",
            "[::ffff:0.0.0.0]:1",
            "[::ffff:10.0.0.1]:1",
        ] {
            for open in ["", &optional] {
                let failure = check(open, address).expect_err(address);
                let sentence = failure.to_string();
                assert_eq!(failure.exit_code(), 2);
                assert!(sentence.contains("certificates"), "{sentence}");
                assert!(sentence.contains("--insecure"), "{sentence}");
                assert_eq!(check(&format!("{open} --insecure"), address), Ok(()));
            }
            assert_eq!(check(CERTIFICATES, address), Ok(()));
        }
    }

    #[test]
    fn insecure_does_not_weaken_certificates() {
        assert!(parse(&format!("{CERTIFICATES} --insecure")).requires_tls());
    }

    #[test]
    fn an_allowed_host_is_only_a_name() {
        for wrong in ["", "*", "*.example", "proxy:80", "http://proxy"] {
            assert!(host_name(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_clone_is_as_open_as_its_parent() {
        for flags in ["", "--insecure --allowed-hosts=a,b.example", CERTIFICATES] {
            let parent = parse(flags);
            assert_eq!(parse(&parent.flags().join(" ")), parent);
        }
    }
}
