//! The credentials of a client or process, and the connections that use them.

use std::io;
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};
use futures::future::BoxFuture;
use http::HeaderValue;

use crate::dial::{Host, Step};
use crate::relay::Relays;
use crate::{Stream, Timeouts, Tls, TlsError};

/// TLS, an identity, and the time limits of connections. The default has neither TLS nor an identity.
/// Cheap to clone; `Debug` shows no secret.
#[derive(Clone, Debug, Default)]
pub struct Credentials {
    tls: Option<Tls>,
    /// Whether to fall back to plaintext if the server does not support TLS.
    falls_back: bool,
    pub(crate) authorization: Option<HeaderValue>,
    timeouts: Timeouts,
    pub(crate) relays: Option<Arc<Relays>>,
}

impl Credentials {
    /// Creates TLS credentials whose identity is the name in the certificate.
    pub fn certificate(tls: Tls) -> Credentials {
        Credentials {
            tls: Some(tls),
            ..Credentials::default()
        }
    }

    /// Creates credentials that use TLS only if the server supports it, for migrating a cluster to
    /// TLS. This does not protect against an attacker who can modify traffic.
    pub fn opportunistic(tls: Tls) -> Credentials {
        Credentials {
            falls_back: true,
            ..Credentials::certificate(tls)
        }
    }

    /// Creates TLS credentials with a user's password.
    pub fn password(tls: Tls, user: &str, password: &str) -> Credentials {
        let encoded = BASE64_STANDARD.encode(format!("{user}:{password}"));
        Credentials::with_authorization(tls, format!("Basic {encoded}"))
            .expect("Base64 fits a header")
    }

    /// Creates TLS credentials with a token, which identifies its user.
    ///
    /// # Errors
    /// Fails if the text has characters that are invalid in a token.
    pub fn token(tls: Tls, token: &str) -> Result<Credentials, TlsError> {
        Credentials::with_authorization(tls, format!("Bearer {}", token.trim()))
    }

    fn with_authorization(tls: Tls, header: String) -> Result<Credentials, TlsError> {
        let mut header = HeaderValue::try_from(header).map_err(|_| TlsError::Token)?;
        header.set_sensitive(true);
        Ok(Credentials {
            authorization: Some(header),
            ..Credentials::certificate(tls)
        })
    }

    /// Returns the TLS configuration, if TLS is enabled.
    pub fn tls(&self) -> Option<&Tls> {
        self.tls.as_ref()
    }

    /// Returns the value of the HTTP `authorization` header.
    pub fn authorization(&self) -> Option<&str> {
        self.authorization.as_ref()?.to_str().ok()
    }

    /// Sets the time limits of connections.
    #[must_use]
    pub fn with_timeouts(self, timeouts: Timeouts) -> Credentials {
        Credentials { timeouts, ..self }
    }

    /// Returns the time limits of connections.
    pub fn timeouts(&self) -> Timeouts {
        self.timeouts
    }

    /// Looks up the name in `host:port`, so that a connection does not have to wait for it.
    ///
    /// # Errors
    /// The look-up fails or times out, and no earlier one has succeeded.
    pub async fn look_up(&self, address: &str) -> io::Result<()> {
        Host::get_or_create(address).refresh(self.timeouts).await
    }

    /// Returns a copy with the limits of [`Timeouts::for_long_calls`].
    #[must_use]
    pub fn for_long_calls(&self) -> Credentials {
        self.clone().with_timeouts(self.timeouts.for_long_calls())
    }

    /// Connects to `host:port`, for protocols other than gRPC.
    ///
    /// # Errors
    /// Fails if the server is unreachable or not trusted.
    pub async fn open(&self, address: &str) -> io::Result<Stream> {
        self.open_boxed(address, None).await
    }

    /// Runs a protocol's first exchange with `host:port` within the limit for handshakes.
    ///
    /// # Errors
    /// Fails if the exchange fails or times out.
    pub async fn handshake<T>(
        &self,
        address: &str,
        exchange: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        Host::get_or_create(address)
            .with_timeout(Step::Handshake, self.timeouts, exchange)
            .await
    }

    /// Returns a boxed future, because an `async fn` is compiled in each crate that awaits it.
    pub(crate) fn open_boxed<'a>(
        &'a self,
        address: &'a str,
        relay: Option<&'a str>,
    ) -> BoxFuture<'a, io::Result<Stream>> {
        let host = Host::get_or_create(address);
        Box::pin(async move {
            let dial = || async {
                match relay {
                    Some(relay) => self.tunnel(relay, address).await,
                    None => host.dial(self.timeouts).await,
                }
            };
            let tcp = dial().await?;
            let Some(tls) = &self.tls else {
                return Ok(Stream::Left(tcp));
            };
            let handshake = tls.connect(host.name(), tcp);
            match host
                .with_timeout(Step::Handshake, self.timeouts, handshake)
                .await
            {
                Err(error) if self.falls_back && error.kind() == io::ErrorKind::Unsupported => {
                    dial().await.map(Stream::Left)
                }
                connected => connected,
            }
        })
    }
}
