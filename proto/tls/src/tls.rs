//! Certificates that reload when their files change, and the handshakes that use them.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use std::{fmt, io};

use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{CertificateError, Error};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};
use tokio_util::either::Either;

use crate::material::{Files, Material};
use crate::{Certificate, TlsError};

/// Minimum interval between checks of the files. A check happens when the certificates are used.
const RELOAD_INTERVAL: Duration = Duration::from_millis(500);

/// Time before a certificate's expiry at which warnings begin.
const EXPIRY_WARNING_PERIOD: Duration = Duration::from_hours(30 * 24);

/// A connection without or with TLS.
pub type Stream = Either<TcpStream, Box<TlsStream<TcpStream>>>;

/// Validates this process's certificate, and returns the reason if it is rejected.
type CertificateCheck = Arc<dyn Fn(&Certificate) -> Result<(), String> + Send + Sync>;

/// A trusted certificate authority, and optionally a certificate to present. Cheap to clone.
///
/// The files are in PEM format. They may be replaced at any time: new connections use the new ones.
#[derive(Clone)]
pub struct Tls {
    paths: Arc<Files<PathBuf>>,
    state: Arc<Mutex<State>>,
    requirement: Option<CertificateCheck>,
}

struct State {
    material: Arc<Material>,
    checked_at: Instant,
    /// The reason the current files are not in use.
    problem: Option<TlsError>,
}

impl Tls {
    /// Trusts the authorities in a file, and presents no certificate.
    ///
    /// # Errors
    /// Fails if the file cannot be read or contains no certificate.
    pub fn new(authority: impl Into<PathBuf>) -> Result<Tls, TlsError> {
        Tls::load(Files {
            authority: authority.into(),
            identity: None,
        })
    }

    /// Trusts the authorities in a file, and presents a certificate issued by one of them.
    ///
    /// # Errors
    /// Fails if the files cannot be read or do not match, or if the key is accessible to other
    /// users.
    pub fn with_certificate(
        authority: impl Into<PathBuf>,
        certificate: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
    ) -> Result<Tls, TlsError> {
        Tls::load(Files {
            authority: authority.into(),
            identity: Some((certificate.into(), key.into())),
        })
    }

    fn load(paths: Files<PathBuf>) -> Result<Tls, TlsError> {
        let material = Arc::new(paths.check(paths.read()?)?);
        let state = State {
            material,
            checked_at: Instant::now(),
            problem: None,
        };
        Ok(Tls {
            paths: Arc::new(paths),
            state: Arc::new(Mutex::new(state)),
            requirement: None,
        })
    }

    /// Adds a check of this process's certificate, which runs now and whenever the file changes. A
    /// changed certificate that fails the check is not used. Earlier clones do not run the check.
    ///
    /// # Errors
    /// Fails if the current certificate does not pass the check.
    pub fn requiring(
        mut self,
        check: impl Fn(&Certificate) -> Result<(), String> + Send + Sync + 'static,
    ) -> Result<Tls, TlsError> {
        self.requirement = Some(Arc::new(check));
        let material = self.state.lock().material.clone();
        self.check_requirement(&material)?;
        Ok(self)
    }

    fn check_requirement(&self, material: &Material) -> Result<(), TlsError> {
        match (
            &self.requirement,
            material.chain.first(),
            &self.paths.identity,
        ) {
            (Some(check), Some(own), Some((path, _))) => check(own).map_err(|reason| {
                let path = path.clone();
                TlsError::Rejected { path, reason }
            }),
            _ => Ok(()),
        }
    }

    /// Returns the certificates in use: this process's first, the authorities last.
    pub fn certificates(&self) -> Vec<Certificate> {
        let material = self.material();
        [&material.chain[..], &material.authorities[..]].concat()
    }

    /// Returns warnings about certificates that expire within 30 days, and about changed files that
    /// could not be loaded. Each is a sentence without its subject.
    pub fn warnings(&self) -> Vec<String> {
        let certificates = self.certificates().into_iter();
        let expiring = certificates
            .filter(|it| it.not_after < SystemTime::now() + EXPIRY_WARNING_PERIOD)
            .map(|it| {
                let end = humantime::format_rfc3339_seconds(it.not_after);
                format!(
                    "uses the certificate {:?}, which expires at {end}: replace its file",
                    it.name
                )
            });
        let problem = self.state.lock().problem.clone();
        expiring
            .chain(problem.map(|it| format!("keeps its former certificates, because {it}")))
            .collect()
    }

    /// Accepts a client's handshake. Returns the client's verified certificate, if it presented
    /// one.
    ///
    /// # Errors
    /// Fails if the handshake fails, or if this process has no certificate.
    pub async fn accept(&self, tcp: TcpStream) -> io::Result<(Stream, Option<Certificate>)> {
        let config = self.material().server.clone();
        let config = config.ok_or_else(|| io::Error::other("a server needs a certificate"))?;
        let stream = TlsAcceptor::from(config).accept(tcp).await?;
        let chain = stream.get_ref().1.peer_certificates();
        let certificate = chain.and_then(|chain| Certificate::parse(chain.first()?));
        Ok((Either::Right(Box::new(stream.into())), certificate))
    }

    /// Performs the handshake as a client. The error has the kind `Unsupported` if the server does
    /// not support TLS.
    pub(crate) async fn connect(&self, host: &str, tcp: TcpStream) -> io::Result<Stream> {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let connector = TlsConnector::from(self.material().client.clone());
        let error = match connector.connect(name, tcp).await {
            Ok(stream) => return Ok(Either::Right(Box::new(stream.into()))),
            Err(error) => error,
        };
        Err(
            match error.get_ref().and_then(|cause| cause.downcast_ref()) {
                Some(Error::InvalidMessage(_)) => io::Error::new(
                    io::ErrorKind::Unsupported,
                    "it does not speak TLS: start it with certificates, or connect without them",
                ),
                Some(Error::InvalidCertificate(
                    CertificateError::UnknownIssuer | CertificateError::BadSignature,
                )) => io::Error::other(format!(
                    "its certificate was not issued by an authority in {}: give the cluster's \
                     authority",
                    self.paths.authority.display()
                )),
                Some(Error::InvalidCertificate(cause)) => io::Error::other(format!(
                    "its certificate is refused ({cause}): issue it a new one with --host {host}"
                )),
                _ => error,
            },
        )
    }

    fn material(&self) -> Arc<Material> {
        let known = {
            let mut state = self.state.lock();
            if state.checked_at.elapsed() < RELOAD_INTERVAL {
                return state.material.clone();
            }
            state.checked_at = Instant::now();
            state.material.clone()
        };
        let loaded = self.paths.read().and_then(|contents| {
            let is_new = contents != known.contents;
            let material = is_new.then(|| self.paths.check(contents)).transpose()?;
            material
                .iter()
                .try_for_each(|it| self.check_requirement(it))?;
            Ok(material)
        });
        let mut state = self.state.lock();
        let former = std::mem::replace(&mut state.problem, loaded.as_ref().err().cloned());
        match loaded {
            Ok(Some(material)) => {
                tracing::info!("loaded changed certificates");
                state.material = Arc::new(material);
            }
            Err(problem) if state.problem != former => {
                tracing::warn!("the former certificates stay in use: {problem}");
            }
            Ok(None) | Err(_) => {}
        }
        state.material.clone()
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.paths.fmt(f)
    }
}
