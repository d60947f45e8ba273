//! Connections, TLS and credentials, for clients and for the processes of a cluster alike.
//!
//! [`Tls`] holds a certificate authority and, optionally, a certificate with its key. It reloads
//! their files when they change, so certificates can be replaced without a restart. If the new
//! files are inconsistent, the previous ones stay in use. Certificates are verified when a
//! connection is made, and sessions are never resumed.
//!
//! [`Credentials`] add a password or a token, and make connections. A secret is sent only over TLS.
//! Every connection to a process of a cluster is made here, so all of them resolve names, time out
//! and detect silence in the same way (`dial`, [`Timeouts`]).
//!
//! Authorization is implemented in `tinykv-access`.

#![expect(
    clippy::disallowed_methods,
    reason = "certificates are judged by the system's clock, as rustls does"
)]

mod certificate;
mod channel;
mod credentials;
mod dial;
mod error;
mod material;
mod recipient;
mod relay;
mod small_file;
mod timeouts;
mod tls;
mod traffic;

pub use certificate::{Certificate, PROCESS_UNIT};
pub use channel::Channel;
pub use credentials::Credentials;
pub use dial::limit_unsent;
pub use error::TlsError;
pub use material::{certificate_with_served_hosts, hosts, read_private, shown_private_path};
pub use recipient::Recipient;
pub use relay::{RELAY_MARK, RelayGroup, serve_relay};
pub use small_file::{read_small_file, read_small_text};
pub use timeouts::Timeouts;
pub use tls::{Stream, Tls};
pub use traffic::Traffic;
