//! The reasons for denying a connection or a request.

use tonic::Status;

/// A security denial. The request had no effect. The `Display` text contains no values or secrets.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the sentences explain variants and fields")]
pub enum Denial {
    #[error("this address has {0} connections, the most allowed by --connections-per-address")]
    TooManyConnections(usize),
    #[error("the TLS handshake failed: {0}")]
    Handshake(String),
    #[error("the connection showed no identity in time")]
    AuthTimeout,
    #[error("TLS is required: connect with the cluster's authority (--tls-ca) and an identity")]
    Unencrypted,
    #[error("an identity is required: give a certificate, a user and its password, or a token")]
    NoIdentity,
    #[error(
        "the user, password or token is wrong: an administrator can set a new one with `tinykv-ctl user password`"
    )]
    WrongSecret,
    #[error("too many logins have failed: try again in a few seconds")]
    TooManyAttempts,
    #[error(
        "the certificate names {0:?}, which is not a user: an administrator can add it with `tinykv-ctl user add`"
    )]
    UnknownUser(String),
    #[error(
        "only stores and placement members make this call, with a certificate issued with --host"
    )]
    NotClusterProcess,
    #[error("user {user} lacks {lacks}: an administrator can give it with `tinykv-ctl user grant`")]
    NoGrant { user: String, lacks: String },
    #[error("a web page may not make this request")]
    WebPage,
    #[error(
        "this process does not serve pages under that host name: use its address, or add the name to --allowed-hosts"
    )]
    UnknownHost,
}

impl Denial {
    /// Returns the denial's label for metrics and the audit log.
    pub(super) fn reason(&self) -> &'static str {
        match self {
            Denial::TooManyConnections(_) => "too_many_connections",
            Denial::Handshake(_) => "handshake",
            Denial::AuthTimeout => "no_identity_in_time",
            Denial::Unencrypted => "unencrypted",
            Denial::NoIdentity => "no_identity",
            Denial::WrongSecret => "wrong_secret",
            Denial::TooManyAttempts => "too_many_attempts",
            Denial::UnknownUser(_) => "unknown_user",
            Denial::NotClusterProcess => "no_process",
            Denial::NoGrant { .. } => "no_grant",
            Denial::WebPage => "web_page",
            Denial::UnknownHost => "unknown_host",
        }
    }

    /// Returns whether the caller is authenticated but lacks a permission.
    pub fn is_permission_denied(&self) -> bool {
        matches!(self, Denial::NotClusterProcess | Denial::NoGrant { .. })
    }
}

impl From<Denial> for Status {
    fn from(denial: Denial) -> Status {
        if denial.is_permission_denied() {
            Status::permission_denied(denial.to_string())
        } else {
            Status::unauthenticated(denial.to_string())
        }
    }
}
