//! The TLS settings for a Redis server.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tinykv_console::failure::Failure;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::{self, ClientConfig, RootCertStore};

/// The files for `rediss://`.
#[derive(Debug, clap::Args)]
pub(super) struct RedisTlsArgs {
    /// Authority of the Redis server's certificate, as PEM [default: the system's]
    #[arg(long, value_name = "FILE")]
    redis_ca: Option<PathBuf>,
    /// Certificate to present to the Redis server, as PEM
    #[arg(long, value_name = "FILE")]
    redis_cert: Option<PathBuf>,
    /// Private key of --redis-cert, as PEM [default: in the same file]
    #[arg(long, value_name = "FILE", requires = "redis_cert")]
    redis_key: Option<PathBuf>,
}

impl RedisTlsArgs {
    pub(super) fn is_empty(&self) -> bool {
        self.redis_ca.is_none() && self.redis_cert.is_none()
    }

    /// Reads the files.
    pub(super) fn load(&self) -> Result<Arc<ClientConfig>, Failure> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(match &self.redis_ca {
            Some(path) => read_certificates(path)?,
            None => rustls_native_certs::load_native_certs().certs,
        });
        #[expect(deprecated, reason = "ring is the only provider in the build")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let keys = provider.key_provider;
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("ring supports the default versions")
            .with_root_certificates(roots);
        let Some(certificate) = &self.redis_cert else {
            return Ok(Arc::new(builder.with_no_client_auth()));
        };
        let chain = read_certificates(certificate)?;
        let path = self.redis_key.as_ref().unwrap_or(certificate);
        let key = PrivateKeyDer::from_pem_file(path).map_err(|it| {
            file_failure(
                path,
                &format!("{it}; --redis-key needs an unencrypted private key"),
            )
        })?;
        let key = keys
            .load_private_key(key)
            .map_err(|it| file_failure(path, &it))?;
        // `with_client_auth_cert` refuses certificates of version 1, which `openssl x509` writes and Redis accepts.
        let identity = SingleCertAndKey::from(CertifiedKey::new(chain, key));
        Ok(Arc::new(
            builder.with_client_cert_resolver(Arc::new(identity)),
        ))
    }
}

fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Failure> {
    match CertificateDer::pem_file_iter(path).and_then(Iterator::collect::<Result<Vec<_>, _>>) {
        Ok(all) if all.is_empty() => {
            Err(file_failure(path, &"it has no certificate in PEM format"))
        }
        read => read.map_err(|it| file_failure(path, &it)),
    }
}

fn file_failure(path: &Path, problem: &dyn Display) -> Failure {
    Failure::Refused(format!("{}: {problem}", path.display()))
}
