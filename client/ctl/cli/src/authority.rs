//! A certificate authority stored in a directory: `ca.crt` and `ca.key`, plus `NAME.crt` and
//! `NAME.key` for each user or process.
//!
//! The first certificate in `ca.crt` belongs to the issuing authority. During a rotation, the
//! previous authorities follow it.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose,
};
use tinykv_access::Policy;
use tinykv_console::failure::Failure;
use tinykv_console::private::{self, FileMode};
use tinykv_tls::{PROCESS_UNIT, Tls};

/// The base name of the authority's own files.
pub(crate) const CA: &str = "ca";
/// The names of the certificates that `cert init --host` issues.
pub(crate) const PROCESS: &str = "process";
pub(crate) const ADMIN: &str = "admin";

/// Validity periods in days: the default for an issued certificate, and that of an authority.
pub(crate) const CERTIFICATE_DAYS: u16 = 730;
const AUTHORITY_DAYS: u16 = 3650;
/// Certificates are backdated by this amount, to allow for machines whose clocks are behind.
const CLOCK_SLACK: Duration = Duration::from_hours(1);
const PEM_END: &str = "-----END CERTIFICATE-----";

/// The directory of an authority.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Authority<'a>(pub(crate) &'a Path);

/// The kind of identity that a certificate proves.
#[derive(Debug)]
pub(crate) enum Holder {
    /// The user of the certificate's name.
    User,
    /// A name that may also serve on these hosts, as an externally issued certificate may. It is a
    /// user, unless `--tls-process-names` lists it.
    Server { hosts: Vec<String> },
    /// A store or a placement member on these hosts, with full access.
    Process { hosts: Vec<String> },
}

impl Authority<'_> {
    pub(crate) fn certificate(self, name: &str) -> PathBuf {
        self.0.join(format!("{name}.crt"))
    }

    pub(crate) fn key(self, name: &str) -> PathBuf {
        self.0.join(format!("{name}.key"))
    }

    pub(crate) fn has(self, name: &str) -> bool {
        self.certificate(name).exists() || self.key(name).exists()
    }

    /// Loads the certificate and key of `name`, which also checks that the files match.
    pub(crate) fn tls(self, name: &str) -> Result<Tls, Failure> {
        Ok(Tls::with_certificate(
            self.certificate(CA),
            self.certificate(name),
            self.key(name),
        )?)
    }

    /// Creates a new authority. The certificates in `former` remain trusted.
    pub(crate) fn create(self, former: &str) -> Result<(), Failure> {
        let name = format!(
            "TinyKV authority {:08x}",
            u32::from_le_bytes(private::random_bytes())
        );
        let mut params = certificate_params(&name, &[], AUTHORITY_DAYS)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = new_key()?;
        self.save(
            CA,
            &(params.self_signed(&key).map_err(refused)?.pem() + former),
            &key,
        )
    }

    /// Issues the certificate and key of `name`.
    pub(crate) fn issue(self, name: &str, holder: &Holder, days: u16) -> Result<(), Failure> {
        let hosts = match holder {
            Holder::User => &[][..],
            Holder::Server { hosts } | Holder::Process { hosts } => hosts,
        };
        let mut params = certificate_params(name, hosts, days)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if matches!(holder, Holder::Process { .. }) {
            params
                .distinguished_name
                .push(DnType::OrganizationalUnitName, PROCESS_UNIT);
        }
        if !hosts.is_empty() {
            params
                .extended_key_usages
                .push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        let issuer = Issuer::from_ca_cert_pem(
            &self.issuer_pem()?,
            KeyPair::from_pem(&private::read(&self.key(CA))?).map_err(refused)?,
        )
        .map_err(refused)?;
        let key = new_key()?;
        self.save(
            name,
            &params.signed_by(&key, &issuer).map_err(refused)?.pem(),
            &key,
        )?;
        self.tls(name).map(drop)
    }

    /// Returns the holder of the certificate that replaces `name`. It has no right that the present
    /// certificate lacks, except that a process moves to the `given` hosts, if there are any.
    pub(crate) fn renewed_holder(self, name: &str, given: Vec<String>) -> Result<Holder, Failure> {
        let path = self.certificate(name);
        let present = tinykv_tls::read_small_file(&path)
            .ok()
            .and_then(|pem| tinykv_tls::certificate_with_served_hosts(&pem));
        let path = path.display();
        match present {
            None if given.is_empty() => Ok(Holder::User),
            None => Ok(Holder::Process { hosts: given }),
            Some((present, hosts)) if present.is_process => Ok(Holder::Process {
                hosts: if given.is_empty() { hosts } else { given },
            }),
            Some((present, _)) if present.name != name => Err(Failure::Refused(format!(
                "{path} identifies {:?}, and its renewal would have the rights of {name:?}: name the \
                 files after their user, or remove them first",
                present.name
            ))),
            Some(_) if !given.is_empty() => Err(Failure::Refused(format!(
                "{path} is a user's certificate, and --host would give it the rights of a process: leave \
                 --host out, or choose another name"
            ))),
            Some((_, hosts)) if hosts.is_empty() => Ok(Holder::User),
            Some((_, hosts)) => Ok(Holder::Server { hosts }),
        }
    }

    /// Removes all authorities except the issuing one from `ca.crt`.
    pub(crate) fn retire_old(self) -> Result<(), Failure> {
        private::write(&self.certificate(CA), &self.issuer_pem()?, FileMode::All)
    }

    /// Returns all trusted certificates in PEM format.
    pub(crate) fn trusted_pem(self) -> Result<String, Failure> {
        let path = self.certificate(CA);
        tinykv_tls::read_small_text(&path).map_err(|error| {
            Failure::Refused(format!(
                "cannot read {}: {error}; make an authority with `tinykv-ctl cert init`, or name it with --dir",
                path.display()
            ))
        })
    }

    fn issuer_pem(self) -> Result<String, Failure> {
        let all = self.trusted_pem()?;
        Ok(format!(
            "{}\n",
            all.split_inclusive(PEM_END).next().unwrap_or_default()
        ))
    }

    fn save(self, name: &str, certificate: &str, key: &KeyPair) -> Result<(), Failure> {
        private::write(&self.key(name), &key.serialize_pem(), FileMode::Owner)?;
        private::write(&self.certificate(name), certificate, FileMode::All)
    }
}

/// Generates a P-256 key. Every client supports this curve, and its handshakes are much cheaper
/// than those of P-384.
fn new_key() -> Result<KeyPair, Failure> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(refused)
}

/// Parses a certificate name.
pub(crate) fn parse_name(text: &str) -> Result<String, String> {
    if Policy::is_valid_name(text) && !text.eq_ignore_ascii_case(CA) {
        Ok(text.to_owned())
    } else {
        Err("give 1 to 64 letters, digits, spaces and . _ - @, other than `ca`".to_owned())
    }
}

/// Parses a host name or IP address for a certificate.
pub(crate) fn parse_host(text: &str) -> Result<String, String> {
    let is_label = |label: &str| {
        !label.is_empty()
            && label
                .chars()
                .all(|it| it.is_ascii_alphanumeric() || "-_".contains(it))
    };
    if text.parse::<IpAddr>().is_ok()
        || text
            .strip_prefix("*.")
            .unwrap_or(text)
            .split('.')
            .all(is_label)
    {
        Ok(text.to_owned())
    } else {
        Err("give a host name or an IP address, without a port".to_owned())
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "certificates are dated by the system's clock"
)]
fn certificate_params(
    name: &str,
    hosts: &[String],
    days: u16,
) -> Result<CertificateParams, Failure> {
    let mut params = CertificateParams::new(hosts).map_err(refused)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = (SystemTime::now() - CLOCK_SLACK).into();
    params.not_after = (SystemTime::now() + Duration::from_hours(24 * u64::from(days))).into();
    Ok(params)
}

fn refused(error: rcgen::Error) -> Failure {
    Failure::Refused(format!(
        "cannot make the certificate ({error}): check ca.crt and ca.key"
    ))
}
