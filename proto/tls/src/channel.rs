//! Connections for gRPC.

use std::error::Error;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use http::{HeaderName, HeaderValue, Request, Response, Uri, header};
use hyper_util::rt::TokioIo;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tonic::body::Body;
use tonic::codegen::{Body as _, BoxFuture};
use tonic::transport::{self, Endpoint};
use tower_service::Service;

use crate::Credentials;
use crate::traffic::{CountingStream, Traffic};

/// Time without a response after which a ping is sent.
const PING_INTERVAL: Duration = Duration::from_secs(3);

/// hyper adds the timeout to an instant, which `Duration::MAX` would overflow.
const PING_TIMEOUT_MAX: Duration = Duration::from_hours(365 * 24);

/// HTTP/2 receive windows per stream and per connection, in bytes.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;

/// The largest number that gRPC's timeout header can hold.
const TIMEOUT_MS_MAX: u128 = 99_999_999;

/// Size after which [`Channel::get`] stops reading a page, in bytes.
const PAGE_BYTES_MAX: usize = 64 << 10;

/// A connection for gRPC whose requests carry the password or token. It reconnects when necessary.
#[derive(Clone, Debug)]
pub struct Channel {
    inner: transport::Channel,
    /// Headers for every request.
    headers: Arc<[(HeaderName, HeaderValue)]>,
    traffic: Arc<Traffic>,
    round_trip: Duration,
}

/// Opens the connections of one channel.
#[derive(Clone)]
struct Connector {
    credentials: Credentials,
    address: String,
    traffic: Arc<Traffic>,
}

impl Credentials {
    /// Returns a channel to `host:port` that connects on its first request, and detects silence.
    pub fn channel(&self, address: &str) -> Channel {
        let connector = Connector::new(self, address);
        connector.lazy_channel(&connector.endpoint())
    }

    /// Like [`Credentials::channel`], but connects at once and waits until the server has answered.
    ///
    /// # Errors
    /// Fails if the server is unreachable, silent or not trusted.
    pub fn open_channel(&self, address: &str) -> BoxFuture<Channel, io::Error> {
        let connector = Connector::new(self, address);
        Box::pin(async move {
            let connected = connector.connect(connector.endpoint()).await;
            let mut channel = connected.map_err(|error| root_cause(&error))?;
            let (began, answered) = (Instant::now(), channel.traffic.wait_for_first_byte());
            connector
                .credentials
                .handshake(&connector.address, answered)
                .await?;
            channel.round_trip = began.elapsed();
            Ok(channel)
        })
    }

    /// Opens a gRPC channel with the endpoint's HTTP/2 settings. Its scheme is `http` even with TLS.
    ///
    /// # Errors
    /// Fails if the server is unreachable or not trusted.
    pub async fn connect(&self, endpoint: Endpoint) -> Result<Channel, transport::Error> {
        Connector::new(self, &address_of(&endpoint))
            .connect(endpoint)
            .await
    }

    /// Like [`Credentials::connect`], but connects on the first request.
    pub fn connect_lazy(&self, endpoint: &Endpoint) -> Channel {
        Connector::new(self, &address_of(endpoint)).lazy_channel(endpoint)
    }
}

impl Channel {
    /// Limits the time until each response begins. The time to connect does not count.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Channel {
        let ms = timeout.as_millis().min(TIMEOUT_MS_MAX);
        self.with_header("grpc-timeout", format!("{ms}m"))
    }

    /// Requests a short HTTP page, such as a health check.
    ///
    /// # Errors
    /// Fails if the server does not answer.
    pub fn get(&self, path: &'static str) -> BoxFuture<Response<Vec<u8>>, io::Error> {
        let (mut channel, mut request) = (self.clone(), Request::new(Body::empty()));
        *request.uri_mut() = Uri::from_static(path);
        Box::pin(async move {
            let ready = poll_fn(|context| channel.poll_ready(context)).await;
            ready.map_err(|error| root_cause(&error))?;
            let response = channel.call(request).await;
            let (head, mut body) = response.map_err(|error| root_cause(&error))?.into_parts();
            let mut page = Vec::new();
            while page.len() < PAGE_BYTES_MAX
                && let Some(frame) =
                    poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await
            {
                page.extend(
                    frame
                        .map_err(|error| root_cause(&error))?
                        .into_data()
                        .unwrap_or_default(),
                );
            }
            Ok(Response::from_parts(head, page))
        })
    }

    /// Returns the channel's byte counters.
    pub fn traffic(&self) -> &Arc<Traffic> {
        &self.traffic
    }

    /// Returns the round-trip time that [`Credentials::open_channel`] has measured, or else zero.
    pub fn round_trip(&self) -> Duration {
        self.round_trip
    }

    pub(crate) fn with_header(mut self, name: &'static str, value: String) -> Channel {
        let value = HeaderValue::try_from(value).expect("the value is printable ASCII");
        let header = (HeaderName::from_static(name), value);
        self.headers = self.headers.iter().cloned().chain([header]).collect();
        self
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
        for (name, value) in self.headers.iter() {
            request.headers_mut().insert(name, value.clone());
        }
        self.inner.call(request)
    }
}

impl Connector {
    fn new(credentials: &Credentials, address: &str) -> Connector {
        Connector {
            credentials: credentials.clone(),
            address: address
                .trim_start_matches("http://")
                .trim_end_matches('/')
                .to_owned(),
            traffic: Arc::default(),
        }
    }

    fn endpoint(&self) -> Endpoint {
        // The URI only names the authority in requests. An invalid address fails when it is dialled.
        Endpoint::from_shared(format!("http://{}", self.address))
            .unwrap_or_else(|_| Endpoint::from_static("http://invalid"))
            .http2_keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(self.credentials.timeouts().ping.min(PING_TIMEOUT_MAX))
            .keep_alive_while_idle(true)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
    }

    /// Returns a boxed future, because an `async fn` is compiled in each crate that awaits it, and this
    /// one holds a whole HTTP/2 client.
    fn connect(&self, endpoint: Endpoint) -> BoxFuture<Channel, transport::Error> {
        let this = self.clone();
        Box::pin(
            async move { Ok(this.channel(endpoint.connect_with_connector(this.clone()).await?)) },
        )
    }

    fn lazy_channel(&self, endpoint: &Endpoint) -> Channel {
        self.channel(endpoint.connect_with_connector_lazy(self.clone()))
    }

    fn channel(&self, inner: transport::Channel) -> Channel {
        let login = self.credentials.authorization.iter().cloned();
        Channel {
            inner,
            headers: login.map(|it| (header::AUTHORIZATION, it)).collect(),
            traffic: Arc::clone(&self.traffic),
            round_trip: Duration::ZERO,
        }
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<CountingStream>;
    type Error = io::Error;
    type Future = BoxFuture<Self::Response, io::Error>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let Connector {
            credentials,
            address,
            traffic,
        } = self.clone();
        // A channel polls its connector only while a request waits, and requests may time out sooner.
        let mut task = JoinSet::new();
        task.spawn(async move { credentials.open_or_relay(&address).await });
        Box::pin(async move {
            let (stream, is_relayed) = task.join_next().await.expect("the set has a task")??;
            traffic.is_relayed.store(is_relayed, Ordering::Relaxed);
            Ok(TokioIo::new(CountingStream { stream, traffic }))
        })
    }
}

fn address_of(endpoint: &Endpoint) -> String {
    let uri = endpoint.uri();
    format!(
        "{}:{}",
        uri.host().unwrap_or(""),
        uri.port_u16().unwrap_or(80)
    )
}

/// Returns the innermost error, because the outer ones only say "transport error".
fn root_cause(mut error: &(dyn Error + 'static)) -> io::Error {
    while let Some(source) = error.source() {
        error = source;
    }
    let kind = error
        .downcast_ref()
        .map_or(io::ErrorKind::Other, io::Error::kind);
    io::Error::new(kind, error.to_string())
}
