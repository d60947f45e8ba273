//! The certificates of `playground --tls`.

use std::path::{Path, PathBuf};

use tinykv_client::Credentials;
use tinykv_console::failure::Failure;

use super::layout::ProcessConfig;
use crate::authority::{ADMIN, Authority, CA, CERTIFICATE_DAYS, Holder, PROCESS};

/// The flags that pass the CA certificate, the certificate and the key to TinyKV's programs.
pub(super) const FLAGS: [&str; 3] = ["--tls-ca", "--tls-cert", "--tls-key"];

pub(crate) struct Certificates {
    pub(super) dir: PathBuf,
    /// The playground's own credentials: a process certificate, which needs no user account.
    pub(super) process: Credentials,
}

impl Certificates {
    /// Issues certificates and adds them to the arguments of each process. Reuses the authority of
    /// an earlier run, if there is one.
    pub(super) fn issue_for(
        data_dir: &Path,
        planned: &mut [ProcessConfig],
    ) -> Result<Certificates, Failure> {
        let dir = data_dir.join("certs");
        let authority = Authority(&dir);
        if !authority.has(CA) {
            authority.create("")?;
        }
        authority.issue(
            PROCESS,
            &Holder::Process {
                hosts: ["127.0.0.1", "localhost"].map(str::to_owned).into(),
            },
            CERTIFICATE_DAYS,
        )?;
        authority.issue(ADMIN, &Holder::User, CERTIFICATE_DAYS)?;
        let certificates = Certificates {
            process: Credentials::certificate(authority.tls(PROCESS)?),
            dir,
        };
        for process in planned {
            process
                .arguments
                .extend(certificates.arguments(FLAGS, PROCESS));
        }
        Ok(certificates)
    }

    /// Returns each of `flags` followed by the path of its file.
    pub(super) fn arguments(&self, flags: [&str; 3], name: &str) -> Vec<String> {
        let authority = Authority(&self.dir);
        let files = [
            authority.certificate(CA),
            authority.certificate(name),
            authority.key(name),
        ];
        let pairs = flags.into_iter().zip(files);
        pairs
            .flat_map(|(flag, file)| [flag.to_owned(), file.display().to_string()])
            .collect()
    }
}
