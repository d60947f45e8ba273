//! The builder of all clients.

use std::time::Duration;

use crate::{
    AddressError, Credentials, Error, Options, PlacementAddresses, RawClient, Reason,
    TransactionClient, TransactionError, TransactionOptions, blocking,
};

/// Configures and connects a [`RawClient`], a [`blocking::RawClient`] or a [`TransactionClient`].
///
/// ```no_run
/// # async fn example(token: &str) -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
/// use tinykv_client::{ClientBuilder, Credentials, Tls};
///
/// let builder = ClientBuilder::new("db1:2379,db2:2379")
///     .deadline(Duration::from_secs(3))
///     .credentials(Credentials::token(Tls::new("ca.crt")?, token)?);
/// let raw = builder.clone().connect().await?;
/// let transactional = builder.connect_transactional().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct ClientBuilder {
    placement: Result<PlacementAddresses, AddressError>,
    options: TransactionOptions,
}

impl ClientBuilder {
    /// Creates a builder from the `host:port` addresses of some or all placement members, separated
    /// by commas. An invalid address is reported when the client connects.
    pub fn new(placement: impl AsRef<str>) -> ClientBuilder {
        ClientBuilder {
            placement: placement.as_ref().parse(),
            options: TransactionOptions::default(),
        }
    }

    /// Sets the time limit of each call, including all look-ups, attempts and waits. The default is
    /// ten seconds, and `Duration::MAX` sets no limit.
    pub fn deadline(mut self, deadline: Duration) -> ClientBuilder {
        self.options.deadline = deadline;
        self
    }

    /// Sets the TLS configuration, the identity and the timeouts of connections.
    pub fn credentials(mut self, credentials: Credentials) -> ClientBuilder {
        self.options.credentials = credentials;
        self
    }

    /// Sets the keyspace of a transaction client. `DEFAULT` always exists.
    pub fn keyspace(mut self, name: impl Into<String>) -> ClientBuilder {
        self.options.keyspace = Some(name.into());
        self
    }

    /// Connects a client for raw keys.
    ///
    /// # Errors
    /// Fails at once if an address is invalid or a keyspace is set. Also fails if the identity is
    /// rejected, or if no placement member responds before the deadline.
    pub async fn connect(self) -> Result<RawClient, Error> {
        let (placement, options, credentials) = self.into_raw_parts()?;
        RawClient::connect_with(&placement, options, credentials).await
    }

    /// Creates a client for raw keys that connects on its first call.
    ///
    /// # Errors
    /// Fails if an address is invalid or a keyspace is set.
    pub fn connect_lazy(self) -> Result<RawClient, Error> {
        let (placement, options, credentials) = self.into_raw_parts()?;
        Ok(RawClient::new_with(&placement, options, credentials))
    }

    /// Connects a client for raw keys that needs no async runtime.
    ///
    /// # Errors
    /// Fails like [`ClientBuilder::connect`], or if the network thread cannot be started.
    pub fn connect_blocking(self) -> Result<blocking::RawClient, Error> {
        let (placement, options, credentials) = self.into_raw_parts()?;
        blocking::RawClient::connect_with(&placement, options, credentials)
    }

    /// Connects a client for MVCC transactions.
    ///
    /// # Errors
    /// Fails if an address is invalid, if the keyspace does not exist, if the identity is rejected, or
    /// if no placement member responds before the deadline.
    pub async fn connect_transactional(self) -> Result<TransactionClient, TransactionError> {
        let placement = self.placement.map_err(invalid_address)?;
        TransactionClient::connect(&placement, self.options).await
    }

    fn into_raw_parts(self) -> Result<(PlacementAddresses, Options, Credentials), Error> {
        let TransactionOptions {
            deadline,
            keyspace,
            credentials,
        } = self.options;
        if keyspace.is_some() {
            return Err(Error::bad_request(
                "a keyspace needs `connect_transactional`",
            ));
        }
        let placement = self.placement.map_err(invalid_address)?;
        Ok((placement, Options { deadline }, credentials))
    }
}

fn invalid_address(error: AddressError) -> Error {
    let cause = error.to_string();
    Error::unsent(Reason::PlacementUnreachable { cause })
}
