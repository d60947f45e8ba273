//! The credentials of a client or process, and the connections that use them.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use base64::prelude::{BASE64_STANDARD, Engine};
use http::{HeaderValue, Request, Response, Uri, header};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tonic::body::Body;
use tonic::codegen::BoxFuture;
use tonic::transport::{self, Endpoint};
use tower_service::Service;

use crate::{Stream, Tls, TlsError};

/// TLS and an identity. The default has neither. Cheap to clone; `Debug` shows no secret.
#[derive(Clone, Debug, Default)]
pub struct Credentials {
    connector: Option<Connector>,
    authorization: Option<HeaderValue>,
}

/// A connection for gRPC whose requests carry the password or token.
#[derive(Clone, Debug)]
pub struct Channel {
    inner: transport::Channel,
    authorization: Option<HeaderValue>,
}

#[derive(Clone, Debug)]
struct Connector {
    tls: Tls,
    /// Whether to fall back to plaintext if the server does not support TLS.
    falls_back: bool,
}

impl Credentials {
    /// Creates TLS credentials whose identity is the name in the certificate.
    pub fn certificate(tls: Tls) -> Credentials {
        Credentials {
            connector: Some(Connector {
                tls,
                falls_back: false,
            }),
            authorization: None,
        }
    }

    /// Creates credentials that use TLS only if the server supports it, for migrating a cluster to
    /// TLS. This does not protect against an attacker who can modify traffic.
    pub fn opportunistic(tls: Tls) -> Credentials {
        Credentials {
            connector: Some(Connector {
                tls,
                falls_back: true,
            }),
            authorization: None,
        }
    }

    /// Creates TLS credentials with a user's password.
    pub fn password(tls: Tls, user: &str, password: &str) -> Credentials {
        let encoded = BASE64_STANDARD.encode(format!("{user}:{password}"));
        Credentials::authorized(tls, format!("Basic {encoded}")).expect("Base64 fits a header")
    }

    /// Creates TLS credentials with a token, which identifies its user.
    ///
    /// # Errors
    /// Fails if the text has characters that are invalid in a token.
    pub fn token(tls: Tls, token: &str) -> Result<Credentials, TlsError> {
        Credentials::authorized(tls, format!("Bearer {}", token.trim()))
    }

    fn authorized(tls: Tls, header: String) -> Result<Credentials, TlsError> {
        let mut header = HeaderValue::try_from(header).map_err(|_| TlsError::Token)?;
        header.set_sensitive(true);
        Ok(Credentials {
            authorization: Some(header),
            ..Credentials::certificate(tls)
        })
    }

    /// Returns the TLS configuration, if TLS is enabled.
    pub fn tls(&self) -> Option<&Tls> {
        self.connector.as_ref().map(|connector| &connector.tls)
    }

    /// Returns the value of the HTTP `authorization` header.
    pub fn authorization(&self) -> Option<&str> {
        self.authorization.as_ref()?.to_str().ok()
    }

    /// Opens a gRPC channel. The endpoint's scheme is `http` even with TLS.
    ///
    /// # Errors
    /// Fails if the server is unreachable or not trusted.
    pub async fn connect(&self, endpoint: Endpoint) -> Result<Channel, transport::Error> {
        Ok(self.channel(self.connecting(endpoint).await?))
    }

    /// Returns a boxed future, because an `async fn` is compiled in each crate that awaits it, and this
    /// one holds a whole HTTP/2 client.
    fn connecting(&self, endpoint: Endpoint) -> BoxFuture<transport::Channel, transport::Error> {
        match self.connector.clone() {
            Some(connector) => {
                Box::pin(async move { endpoint.connect_with_connector(connector).await })
            }
            None => Box::pin(async move { endpoint.connect().await }),
        }
    }

    /// Returns a channel that connects on its first request.
    pub fn connect_lazy(&self, endpoint: &Endpoint) -> Channel {
        self.channel(match &self.connector {
            Some(connector) => endpoint.connect_with_connector_lazy(connector.clone()),
            None => endpoint.connect_lazy(),
        })
    }

    /// Connects to `host:port`, for protocols other than gRPC.
    ///
    /// # Errors
    /// Fails if the server is unreachable or not trusted.
    pub async fn open(&self, address: &str) -> io::Result<Stream> {
        match &self.connector {
            Some(connector) => connector.open(address).await,
            None => dial(address).await.map(Stream::Left),
        }
    }

    fn channel(&self, inner: transport::Channel) -> Channel {
        Channel {
            inner,
            authorization: self.authorization.clone(),
        }
    }
}

impl Connector {
    async fn open(&self, address: &str) -> io::Result<Stream> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let host = host.trim_matches(['[', ']']);
        match self.tls.connect(host, dial(address).await?).await {
            Err(error) if self.falls_back && error.kind() == io::ErrorKind::Unsupported => {
                dial(address).await.map(Stream::Left)
            }
            connected => connected,
        }
    }
}

async fn dial(address: &str) -> io::Result<TcpStream> {
    let tcp = TcpStream::connect(address).await?;
    tcp.set_nodelay(true)?;
    Ok(tcp)
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Stream>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connector = self.clone();
        Box::pin(async move {
            let address = uri.authority().map_or("", |it| it.as_str());
            connector.open(address).await.map(TokioIo::new)
        })
    }
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Body>;
    type Error = transport::Error;
    type Future = transport::channel::ResponseFuture;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        if let Some(value) = &self.authorization {
            request
                .headers_mut()
                .insert(header::AUTHORIZATION, value.clone());
        }
        self.inner.call(request)
    }
}
