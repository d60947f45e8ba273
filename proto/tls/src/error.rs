//! Errors of certificates and secrets.

use std::path::PathBuf;
use std::time::SystemTime;

use humantime::format_rfc3339_seconds as date;

/// An invalid file or setting. `Display` names it and explains the fix.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the sentences explain variants and fields")]
pub enum TlsError {
    #[error("cannot read {path}: {cause}")]
    Unreadable { path: PathBuf, cause: String },
    #[error("{path} holds no {wanted} in PEM format: give a file that does")]
    Malformed { path: PathBuf, wanted: &'static str },
    #[error("{path} is open to all users of this machine: run `chmod 600 {path}`")]
    Exposed { path: PathBuf },
    #[error(
        "the key {key} does not match the certificate {certificate}: give the key that was issued \
         with it"
    )]
    KeyMismatch { certificate: PathBuf, key: PathBuf },
    #[error(
        "the certificate {path} is valid only from {} to {}: issue a new one, or correct this machine's clock",
        date(*from), date(*until)
    )]
    OutsideValidity {
        path: PathBuf,
        from: SystemTime,
        until: SystemTime,
    },
    #[error(
        "the certificate {certificate} was not issued by an authority in {authority}: reissue it \
         with one of those, or add its authority to that file"
    )]
    OtherAuthority {
        certificate: PathBuf,
        authority: PathBuf,
    },
    #[error(
        "the certificate {path} cannot identify a client ({cause}): issue one of X.509 version 3 for client authentication"
    )]
    Unsuited { path: PathBuf, cause: String },
    #[error("{path} {reason}")]
    Rejected { path: PathBuf, reason: String },
    #[error("the token contains invalid characters: copy it again")]
    Token,
}
