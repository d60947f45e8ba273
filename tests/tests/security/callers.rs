//! The kinds of caller that the access tables are tested against.

use std::fs;
use std::time::{Duration, SystemTime};

use rcgen::{CertificateParams, DnType, Issuer, KeyPair};
use tinykv_client::{Credentials, Tls};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{PASSWORD, Secured};

/// A caller's privilege level, ordered by increasing access to `a/`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Rank {
    /// A caller whose TLS handshake fails.
    Untrusted,
    Stranger,
    User,
    Reader,
    Writer,
    Administrator,
    Process,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Disconnected,
    Unauthenticated,
    Forbidden,
    Served,
}

#[derive(Debug)]
pub(crate) struct Caller {
    pub(crate) name: &'static str,
    pub(crate) rank: Rank,
    pub(crate) credentials: Credentials,
    pub(crate) login: Option<(&'static str, &'static str)>,
}

impl Caller {
    pub(crate) fn expects(&self, need: Rank) -> Outcome {
        match self.rank {
            Rank::Untrusted => Outcome::Disconnected,
            rank if rank >= need => Outcome::Served,
            Rank::Stranger => Outcome::Unauthenticated,
            _ => Outcome::Forbidden,
        }
    }
}

impl Secured {
    pub(crate) async fn callers(&self) -> Vec<Caller> {
        let by = |name, rank, credentials| Caller {
            name,
            rank,
            credentials,
            login: None,
        };
        let logging_in = |name, rank, user, password| Caller {
            login: Some((user, password)),
            ..by(
                name,
                rank,
                Credentials::password(self.tls(), user, password),
            )
        };
        self.done("cert issue nobody").await;
        vec![
            by("no TLS", Rank::Stranger, Credentials::default()),
            by(
                "no identity",
                Rank::Stranger,
                Credentials::certificate(self.tls()),
            ),
            by(
                "certificate of no user",
                Rank::Stranger,
                self.certificate("nobody"),
            ),
            by("expired certificate", Rank::Untrusted, self.expired().await),
            by("foreign certificate", Rank::Untrusted, self.foreign().await),
            logging_in("writer of another prefix", Rank::User, "other", PASSWORD),
            logging_in("reader", Rank::Reader, "reader", PASSWORD),
            by("writer", Rank::Writer, self.certificate("writer")),
            by(
                "administrator",
                Rank::Administrator,
                self.certificate("admin"),
            ),
            logging_in("wrong password", Rank::Stranger, "writer", "guessed"),
        ]
    }

    /// Returns an expired administrator certificate that was still valid when it was loaded.
    #[expect(
        clippy::disallowed_methods,
        reason = "certificates expire by the system's clock"
    )]
    pub(crate) async fn expired(&self) -> Credentials {
        self.done("cert issue expired").await;
        let key = |name| KeyPair::from_pem(&self.text(name)).expect("a key");
        let issuer = Issuer::from_ca_cert_pem(&self.text("certs/ca.crt"), key("certs/ca.key"));
        let (mut params, end) = (
            CertificateParams::default(),
            SystemTime::now() + Duration::from_secs(6),
        );
        params.distinguished_name.push(DnType::CommonName, "admin");
        params.not_after = end.into();
        let signed = params.signed_by(&key("certs/expired.key"), &issuer.expect("the authority"));
        fs::write(
            self.file("certs/expired.crt"),
            signed.expect("signed").pem(),
        )
        .expect("written");
        let credentials = self.certificate("expired");
        self.until("expired", async || {
            SystemTime::now() > end + Duration::from_secs(1)
        })
        .await;
        credentials
    }

    /// Returns the credentials of another cluster's process, which trusts this cluster's authority.
    pub(crate) async fn foreign(&self) -> Credentials {
        self.done("cert init --dir foreign --host 127.0.0.1").await;
        fs::write(
            self.file("both.crt"),
            self.text("foreign/ca.crt") + &self.text("certs/ca.crt"),
        )
        .expect("written");
        let [both, certificate, key] =
            ["both.crt", "foreign/process.crt", "foreign/process.key"].map(|it| self.file(it));
        Credentials::certificate(Tls::with_certificate(both, certificate, key).expect("they fit"))
    }

    pub(crate) fn text(&self, name: &str) -> String {
        fs::read_to_string(self.file(name)).expect(name)
    }
}

/// Sends `request` and returns everything received until the connection closes.
pub(crate) async fn exchange(credentials: &Credentials, address: &str, request: &str) -> String {
    let mut answer = Vec::new();
    let exchanged = async {
        let mut stream = credentials.open(address).await?;
        stream.write_all(request.as_bytes()).await?;
        stream.flush().await?;
        stream.read_to_end(&mut answer).await
    };
    let _may_break = tokio::time::timeout(super::PATIENCE, exchanged)
        .await
        .expect("the connection ends");
    String::from_utf8_lossy(&answer).into_owned()
}

pub(crate) async fn page(credentials: &Credentials, address: &str, path: &str) -> String {
    let login = credentials
        .authorization()
        .map(|it| format!("Authorization: {it}\r\n"));
    exchange(
        credentials,
        address,
        &format!("GET {path} HTTP/1.0\r\n{}\r\n", login.unwrap_or_default()),
    )
    .await
}
