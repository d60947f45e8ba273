//! TLS and credentials, for clients and for the processes of a cluster alike.
//!
//! [`Tls`] holds an authority and, optionally, a certificate with its key. It reads their files again when they
//! change, so certificates are replaced without a restart; files that do not fit together leave the former ones
//! in use. Certificates are checked when a connection is made, and sessions are never resumed.
//!
//! [`Credentials`] add a password or a token, and make connections. A secret is sent only over TLS.
//!
//! What an identity may do is decided elsewhere, in `tinykv-access`.

#![expect(
    clippy::disallowed_methods,
    reason = "certificates are judged by the system's clock, as rustls does"
)]

mod certificate;
mod credentials;
mod error;
mod material;
mod tls;

pub use certificate::{Certificate, PROCESS_UNIT, hosts};
pub use credentials::{Channel, Credentials};
pub use error::TlsError;
pub use material::read_private;
pub use tls::{Stream, Tls};
