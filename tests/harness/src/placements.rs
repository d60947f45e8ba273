//! The addresses of a cluster's placement members, and the identity that calls them.

use std::ops::Deref;
use std::time::Duration;

use tinykv_client::{Credentials, Options, RawClient};
use tinykv_proto::placement::placement_client::PlacementClient;
use tinykv_tls::Channel;
use tokio::time::timeout;

/// Timeout for connecting to a member.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The members' addresses, as which it dereferences, and the credentials to connect with.
#[derive(Clone, Debug)]
pub struct Placements {
    addresses: Vec<String>,
    credentials: Credentials,
}

impl Placements {
    /// Returns the members at these addresses, which are called without TLS.
    pub fn new(addresses: &[String]) -> Placements {
        Placements {
            addresses: addresses.to_vec(),
            credentials: Credentials::default(),
        }
    }

    /// Replaces the credentials.
    #[must_use]
    pub fn with_credentials(self, credentials: Credentials) -> Placements {
        Placements {
            credentials,
            ..self
        }
    }

    /// Returns the credentials.
    pub fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    /// Returns a client that connects on its first call, and whose calls time out after `deadline`.
    pub fn raw_client(&self, deadline: Duration) -> RawClient {
        RawClient::new_with(self, Options { deadline }, self.credentials.clone())
    }

    /// Connects to one member, or returns `None` if it does not answer.
    pub(crate) async fn connect(&self, address: &str) -> Option<PlacementClient<Channel>> {
        let channel = timeout(CONNECT_TIMEOUT, self.credentials.open_channel(address));
        Some(PlacementClient::new(channel.await.ok()?.ok()?))
    }
}

impl Deref for Placements {
    type Target = [String];

    fn deref(&self) -> &[String] {
        &self.addresses
    }
}
