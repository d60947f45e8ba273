//! `cert init | issue | rotate | retire`.

use std::path::PathBuf;

use serde_json::json;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;

use crate::authority::{self, ADMIN, Authority, CA, CERTIFICATE_DAYS, Holder, PROCESS};

#[derive(Debug, clap::Args)]
pub(crate) struct Cert {
    /// Directory of the authority and its certificates
    #[arg(long, value_name = "DIR", default_value = "certs", global = true)]
    dir: PathBuf,
    #[command(subcommand)]
    command: CertCommand,
}

#[derive(Debug, clap::Subcommand)]
enum CertCommand {
    /// Create a certificate authority: ca.crt and ca.key
    Init {
        /// Also issue two certificates: `process`, for stores and placement members on these hosts,
        /// and the user certificate `admin`
        #[arg(long, value_name = "HOST,…", value_delimiter = ',', value_parser = authority::parse_host)]
        host: Vec<String>,
    },
    /// Issue a certificate: NAME.crt and NAME.key
    Issue {
        /// Name of the user or the process
        #[arg(value_parser = authority::parse_name)]
        name: String,
        /// Issue a process certificate, for stores and placement members on these hosts. Such a
        /// certificate has all permissions
        #[arg(long, value_name = "HOST,…", value_delimiter = ',', value_parser = authority::parse_host)]
        host: Vec<String>,
        /// Validity period in days
        #[arg(long, value_name = "N", default_value_t = CERTIFICATE_DAYS, value_parser = clap::value_parser!(u16).range(1..))]
        days: u16,
        /// Renew existing files, with the same rights; a process keeps its hosts unless --host is given
        #[arg(long)]
        replace: bool,
    },
    /// Create a new authority; ca.crt also trusts the previous one until `cert retire`
    Rotate,
    /// Remove previous authorities from ca.crt
    Retire,
}

impl Cert {
    pub(crate) fn run(self, global: &Global) -> Result<(), Failure> {
        let authority = Authority(&self.dir);
        let files = |name: &str| vec![authority.certificate(name), authority.key(name)];
        let absent = |name: &str, way_out: &str| {
            if authority.has(name) {
                Err(Failure::Refused(format!(
                    "{} or its key exists: {way_out}",
                    authority.certificate(name).display()
                )))
            } else {
                Ok(())
            }
        };
        let (written, advice) = match self.command {
            CertCommand::Init { host } => {
                let names = if host.is_empty() {
                    &[CA][..]
                } else {
                    &[CA, PROCESS, ADMIN]
                };
                names.iter().try_for_each(|name| {
                    absent(name, "give another --dir, or use `cert rotate`")
                })?;
                authority.create("")?;
                if !host.is_empty() {
                    authority.issue(PROCESS, &Holder::Process { hosts: host }, CERTIFICATE_DAYS)?;
                    authority.issue(ADMIN, &Holder::User, CERTIFICATE_DAYS)?;
                }
                (
                    names.iter().flat_map(|name| files(name)).collect(),
                    "keep ca.key away from the cluster's hosts",
                )
            }
            CertCommand::Issue {
                name,
                host,
                days,
                replace,
            } => {
                if !replace {
                    absent(&name, "give --replace to renew it")?;
                }
                let holder = authority.renewed_holder(&name, host)?;
                authority.issue(&name, &holder, days)?;
                let advice = match holder {
                    Holder::User => "it identifies the user of that name",
                    Holder::Server { .. } => "it keeps its name and hosts, and so its rights",
                    Holder::Process { .. } => {
                        "it may do everything, so give it to stores and placement members only"
                    }
                };
                (files(&name), advice)
            }
            CertCommand::Rotate => {
                authority.create(&authority.trusted_pem()?)?;
                (
                    files(CA),
                    "copy ca.crt to all processes and clients before any new certificate",
                )
            }
            CertCommand::Retire => {
                authority.retire_old()?;
                (
                    vec![authority.certificate(CA)],
                    "copy it to all processes and clients",
                )
            }
        };
        let written: Vec<String> = written
            .iter()
            .map(|path| path.display().to_string())
            .collect();
        global.show(
            &json!({ "written": written }),
            &format!("wrote {}; {advice}", written.join(", ")),
        );
        Ok(())
    }
}
