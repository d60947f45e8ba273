//! Builds rustls configurations from PEM files, with every check that is possible before
//! connecting.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::{CertificateError, ClientConfig, Error, RootCertStore, ServerConfig};

use crate::small_file::not_utf8_error;
use crate::{Certificate, TlsError, read_small_file};

const VERSIONS_SUPPORTED: &str = "ring supports TLS 1.2 and 1.3";

/// An authority, and a certificate with its key: their paths, or their contents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Files<T> {
    pub(crate) authority: T,
    pub(crate) identity: Option<(T, T)>,
}

/// A validated set of files and their rustls configurations.
pub(crate) struct Material {
    pub(crate) contents: Files<Vec<u8>>,
    pub(crate) client: Arc<ClientConfig>,
    /// `None` without a certificate.
    pub(crate) server: Option<Arc<ServerConfig>>,
    /// This process's certificate, followed by its intermediate certificates.
    pub(crate) chain: Vec<Certificate>,
    pub(crate) authorities: Vec<Certificate>,
}

impl Files<PathBuf> {
    pub(crate) fn read(&self) -> Result<Files<Vec<u8>>, TlsError> {
        let authority = read(&self.authority)?;
        let identity = match &self.identity {
            Some((certificate, key)) => Some((read(certificate)?, read_private(key)?)),
            None => None,
        };
        Ok(Files {
            authority,
            identity,
        })
    }

    pub(crate) fn check(&self, contents: Files<Vec<u8>>) -> Result<Material, TlsError> {
        #[expect(
            deprecated,
            reason = "it lacks post-quantum key exchange, but AWS-LC would add minutes to a first build"
        )]
        let provider = Arc::new(CryptoProvider {
            // Without P-384: it is chosen wherever it is offered, and takes most of a handshake's time.
            kx_groups: vec![ring::kx_group::X25519, ring::kx_group::SECP256R1],
            ..ring::default_provider()
        });
        let (trusted, authorities) = parse_certificates(&self.authority, &contents.authority)?;
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted);
        let roots = Arc::new(roots);
        // A client without a certificate may still authenticate with a password.
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
            .allow_unauthenticated()
            .build()
            .map_err(|_| malformed_error(&self.authority, "authority"))?;
        let client = ClientConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .expect(VERSIONS_SUPPORTED)
            .with_root_certificates(roots);
        let (mut client, server, chain) =
            match self.identity.as_ref().zip(contents.identity.as_ref()) {
                None => (client.with_no_client_auth(), None, Vec::new()),
                Some(((certificate_path, key_path), (certificate, key))) => {
                    let (encoded, chain) = parse_certificates(certificate_path, certificate)?;
                    self.verify(certificate_path, &encoded, &chain[0], verifier.as_ref())?;
                    let own = Arc::new(SingleCertAndKey::from(certified_key(
                        certificate_path,
                        key_path,
                        encoded,
                        key,
                        &provider,
                    )?));
                    let mut server = ServerConfig::builder_with_provider(provider)
                        .with_safe_default_protocol_versions()
                        .expect(VERSIONS_SUPPORTED)
                        .with_client_cert_verifier(verifier)
                        .with_cert_resolver(own.clone());
                    server.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
                    server.session_storage = Arc::new(NoServerSessionStorage {});
                    server.send_tls13_tickets = 0;
                    (
                        client.with_client_cert_resolver(own),
                        Some(Arc::new(server)),
                        chain,
                    )
                }
            };
        client.alpn_protocols = vec![b"h2".to_vec()];
        client.resumption = Resumption::disabled();
        let client = Arc::new(client);
        Ok(Material {
            contents,
            client,
            server,
            chain,
            authorities,
        })
    }

    /// Verifies this process's certificate as a peer would. The peer itself could report only an
    /// alert number.
    fn verify(
        &self,
        path: &Path,
        chain: &[CertificateDer<'_>],
        own: &Certificate,
        verifier: &dyn ClientCertVerifier,
    ) -> Result<(), TlsError> {
        let (path, from, until) = (path.to_owned(), own.not_before, own.not_after);
        if !(from..=until).contains(&SystemTime::now()) {
            return Err(TlsError::OutsideValidity { path, from, until });
        }
        match verifier.verify_client_cert(&chain[0], &chain[1..], UnixTime::now()) {
            Ok(_) => Ok(()),
            Err(Error::InvalidCertificate(
                CertificateError::UnknownIssuer | CertificateError::BadSignature,
            )) => Err(TlsError::OtherAuthority {
                certificate: path,
                authority: self.authority.clone(),
            }),
            Err(error) => Err(TlsError::Unsuited {
                path,
                cause: error.to_string(),
            }),
        }
    }
}

/// Returns the DNS names and IP addresses of the first certificate in a PEM file, or `None` if it has no
/// certificate.
pub fn hosts(pem: &[u8]) -> Option<Vec<String>> {
    crate::certificate::hosts(&CertificateDer::from_pem_slice(pem).ok()?)
}

/// Returns the first certificate in a PEM file, and the hosts for which a server may present it.
pub fn certificate_with_served_hosts(pem: &[u8]) -> Option<(Certificate, Vec<String>)> {
    let der = CertificateDer::from_pem_slice(pem).ok()?;
    let hosts = if crate::certificate::allows_servers(&der)? {
        crate::certificate::hosts(&der)?
    } else {
        Vec::new()
    };
    Some((Certificate::parse(&der)?, hosts))
}

/// Reads a file with a key or a secret.
///
/// # Errors
/// Fails if the file cannot be read, or is accessible to users other than its owner and group.
pub fn read_private(path: &Path) -> Result<Vec<u8>, TlsError> {
    #[cfg(unix)]
    {
        use std::os::unix::fs::PermissionsExt;
        let missing = |error| read_error(shown_private_path(path), &error);
        let metadata = path.metadata().map_err(missing)?;
        if metadata.is_file() && metadata.permissions().mode() & 0o006 != 0 {
            return Err(TlsError::Exposed {
                path: path.to_owned(),
            });
        }
    }
    read(path)
}

/// Returns the name of a file with a secret, for a message. A name that shows no sign of being one is
/// replaced, because it may be the secret itself (P6).
pub fn shown_private_path(path: &Path) -> &Path {
    const EXTENSIONS: [&str; 5] = ["key", "pem", "token", "password", "txt"];
    let has_extension = (path.extension()).is_some_and(|it| EXTENSIONS.iter().any(|of| it == *of));
    // A relative name may have been made absolute.
    let here = std::env::current_dir().unwrap_or_default();
    let is_in_directory = path
        .parent()
        .is_some_and(|it| it != here && it.parent().is_some() && it.is_dir());
    if has_extension || is_in_directory || path.exists() {
        path
    } else {
        Path::new("the file of a key or secret (its name is not shown, as it may be the secret)")
    }
}

fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    let bytes = read_small_file(path).map_err(|error| read_error(path, &error))?;
    // Editors on Windows write a byte-order mark, so a bundle of their files has one before each part.
    let mut pem = Vec::with_capacity(bytes.len());
    for line in bytes.split_inclusive(|byte| *byte == b'\n') {
        pem.extend_from_slice(line.strip_prefix(b"\xEF\xBB\xBF").unwrap_or(line));
    }
    Ok(pem)
}

/// Parses all certificates of a file, which must contain at least one.
fn parse_certificates(
    path: &Path,
    pem: &[u8],
) -> Result<(Vec<CertificateDer<'static>>, Vec<Certificate>), TlsError> {
    let parsed = CertificateDer::pem_slice_iter(pem).map(|der| {
        let der = der.ok()?;
        Certificate::parse(&der).map(|certificate| (der, certificate))
    });
    let all: Option<(Vec<_>, Vec<_>)> = parsed.collect();
    all.filter(|all| !all.0.is_empty())
        .ok_or_else(|| pem_error(path, pem, "certificate"))
}

fn certified_key(
    certificate: &Path,
    key: &Path,
    chain: Vec<CertificateDer<'static>>,
    pem: &[u8],
    provider: &CryptoProvider,
) -> Result<CertifiedKey, TlsError> {
    let no_key = || pem_error(key, pem, "unencrypted RSA, ECDSA or Ed25519 key");
    let der = PrivateKeyDer::from_pem_slice(pem).map_err(|_| no_key())?;
    CertifiedKey::from_der(chain, der, provider).map_err(|error| match error {
        Error::InconsistentKeys(_) => TlsError::KeyMismatch {
            certificate: certificate.to_owned(),
            key: key.to_owned(),
        },
        _ => no_key(),
    })
}

/// Returns the error for a file that lacks a usable PEM section. UTF-16 gets its own, because such a
/// file looks right in an editor.
fn pem_error(path: &Path, pem: &[u8], wanted: &'static str) -> TlsError {
    match pem {
        [0xFF, 0xFE, ..] | [0xFE, 0xFF, ..] => read_error(path, &not_utf8_error()),
        _ => malformed_error(path, wanted),
    }
}

fn malformed_error(path: &Path, wanted: &'static str) -> TlsError {
    TlsError::Malformed {
        path: path.to_owned(),
        wanted,
    }
}

fn read_error(path: &Path, error: &io::Error) -> TlsError {
    TlsError::Unreadable {
        path: path.to_owned(),
        cause: error.to_string(),
    }
}
