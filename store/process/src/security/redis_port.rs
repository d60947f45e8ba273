//! Logins without TLS, which only a store's Redis port accepts.
//!
//! With certificates, the port can admit the cluster's users unencrypted. Without certificates there are
//! no users, and the port can have one password, which protects no other port.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use tinykv_access::{Login, SECRET_BYTES_MAX, SecretHash};
use tinykv_env::Env;
use tokio::net::TcpStream;

use super::session::Caller;
use super::{AcceptedConnection, Denial, Guard, SecurityArgs, TlsMode};
use crate::failure::Failure;

/// The user that the port's password belongs to.
const DEFAULT_USER: &str = "default";

/// Security settings of a store's Redis port.
#[derive(clap::Args, Clone, Debug, Default, PartialEq, Eq)]
pub struct RedisPortArgs {
    /// File with a password that Redis clients must send, on a store without certificates. The
    /// gRPC port has none, so an address beyond loopback still needs --insecure
    #[arg(long, value_name = "FILE")]
    pub resp_password_file: Option<PathBuf>,

    /// Whether users need TLS to log in on the Redis port of a store with certificates [default:
    /// required]
    #[arg(
        long,
        value_name = "optional|required",
        value_enum,
        hide_possible_values = true
    )]
    pub resp_login_tls: Option<TlsMode>,
}

impl RedisPortArgs {
    /// Returns the flags that give another store the same settings.
    pub(super) fn flags(&self) -> impl Iterator<Item = String> {
        let file = self.resp_password_file.iter();
        file.map(|path| format!("--resp-password-file={}", path.display()))
            .chain(
                self.allows_plain_logins()
                    .then(|| "--resp-login-tls=optional".to_owned()),
            )
    }

    fn allows_plain_logins(&self) -> bool {
        self.resp_login_tls == Some(TlsMode::Optional)
    }
}

impl Guard {
    /// Like [`Guard::accept`], for a connection to the Redis port.
    pub async fn accept_redis(self: Arc<Guard>, tcp: TcpStream) -> Option<AcceptedConnection> {
        let mut accepted = Arc::clone(&self).accept(tcp).await?;
        let caller = &mut accepted.session.caller;
        if self.has_redis_password() {
            *caller = Caller::PasswordRequired;
        } else if self.args.redis.allows_plain_logins() && matches!(caller, Caller::Unencrypted) {
            *caller = Caller::Anonymous;
        }
        Some(accepted)
    }

    /// Returns whether the Redis port has a password of its own.
    pub fn has_redis_password(&self) -> bool {
        self.redis_password.is_some()
    }

    pub(super) async fn verify_redis_password(
        &self,
        login: Option<Login>,
        address: IpAddr,
    ) -> Result<Caller, Denial> {
        let login = login.ok_or(Denial::WrongSecret)?;
        let secrets = Vec::from_iter(self.redis_password.filter(|_| login.user == DEFAULT_USER));
        let secret = self.logins.verify(login, secrets, address).await?;
        Ok(Caller::LoggedIn(DEFAULT_USER.into(), secret))
    }

    /// Returns what the port's settings leave exposed, phrased to follow "this process".
    pub(super) fn redis_warning(&self) -> Option<String> {
        if self.has_redis_password() {
            let callers = match self.exposed {
                Some(address) => format!("that reaches {address}"),
                None => "on its host".to_owned(),
            };
            return Some(format!(
                "has a password only on its Redis port, where it is sent unencrypted. Every program \
                 {callers} may read and write all keys over gRPC without it: see docs/security.md"
            ));
        }
        self.args.redis.allows_plain_logins().then(|| {
            "accepts logins without TLS on its Redis port, so their passwords, tokens and data can be \
             read on the network: remove --resp-login-tls once all clients use TLS"
                .to_owned()
        })
    }
}

/// Validates the port's settings, and returns the hash of its password if it has one.
pub(super) fn load_password(
    args: &SecurityArgs,
    env: &dyn Env,
) -> Result<Option<SecretHash>, Failure> {
    if args.redis.resp_login_tls.is_some() && args.tls_cert.is_none() {
        return Err(Failure::configuration(
            "--resp-login-tls needs certificates; without them, use --resp-password-file",
        ));
    }
    let Some(path) = &args.redis.resp_password_file else {
        return Ok(None);
    };
    let refuse = |why: &str| {
        let shown = tinykv_tls::shown_private_path(path).display();
        Failure::configuration(format!("--resp-password-file {shown} {why}"))
    };
    if args.tls_cert.is_some() {
        return Err(refuse(
            "is for stores without certificates: add the user `default`, and give --resp-login-tls optional",
        ));
    }
    let text = tinykv_tls::read_small_text(path)
        .map_err(|error| refuse(&format!("cannot be read: {error}")))?;
    let password = text.trim_end_matches(['\r', '\n']);
    if !(1..=SECRET_BYTES_MAX).contains(&password.len()) || password.contains('\n') {
        return Err(refuse(&format!(
            "must have one line of 1 to {SECRET_BYTES_MAX} bytes"
        )));
    }
    let salt = (u128::from(env.random_u64()) << 64) | u128::from(env.random_u64());
    Ok(Some(SecretHash::new(
        password.as_bytes(),
        salt.to_le_bytes(),
    )))
}
