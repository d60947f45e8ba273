//! The flags of stores and placement members about security.

use std::num::NonZeroUsize;
use std::path::PathBuf;

use tinykv_tls::{Certificate, Credentials, PROCESS_UNIT, Tls};

use crate::failure::Failure;

/// Settings about security that every process has.
#[derive(clap::Args, Clone, Debug, Default, PartialEq, Eq)]
pub struct SecurityArgs {
    /// Certificates of the authorities to trust, in PEM format; read again when the file changes
    #[arg(long, value_name = "FILE")]
    pub tls_ca: Option<PathBuf>,

    /// Certificate of this process, for all its ports; read again when the file changes
    #[arg(long, value_name = "FILE")]
    pub tls_cert: Option<PathBuf>,

    /// Private key of that certificate
    #[arg(long, value_name = "FILE")]
    pub tls_key: Option<PathBuf>,

    /// Whether connections must use TLS [default: required, if there are certificates]
    #[arg(long, value_name = "MODE", value_enum)]
    pub tls: Option<TlsMode>,

    /// Names in certificates that stand for stores and placement members, beside those with
    /// OU=tinykv-process; separated by commas
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    pub tls_process_names: Vec<String>,

    /// Open connections from one IP address, at most [default: 4096 with certificates, else no limit]
    #[arg(long, value_name = "N")]
    pub connections_per_address: Option<NonZeroUsize>,

    /// File for a JSON line per administrative change and refusal [default: audit.log in the data
    /// directory, if there are certificates]
    #[arg(long, value_name = "FILE")]
    pub audit_log: Option<PathBuf>,
}

/// Whether connections must use TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum TlsMode {
    /// Connections with and without TLS, while a cluster moves to TLS
    Optional,
    /// Only connections with TLS and an identity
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
        let is_process = move |own: &Certificate| match rules.is_process(own) {
            true => Ok(()),
            false => Err(format!(
                "is a user's certificate: issue one with --host, which has OU={PROCESS_UNIT}, or give its \
                 name to --tls-process-names of all processes"
            )),
        };
        let tls = Tls::with_certificate(authority, certificate, key)
            .and_then(|tls| tls.requiring(is_process))
            .map_err(Failure::configuration)?;
        Ok(match self.requires_tls() {
            true => Credentials::certificate(tls),
            false => Credentials::opportunistic(tls),
        })
    }

    /// The flags that protect another process in the same way.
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
