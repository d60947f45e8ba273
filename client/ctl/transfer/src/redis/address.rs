//! The URL of a Redis server. No message repeats the URL, which may hold a password.

use std::fmt;
use std::sync::Arc;

use percent_encoding::percent_decode_str;
use tinykv_console::failure::Failure;
use tinykv_keys::Database;
use tokio_rustls::rustls::ClientConfig;
use url::Url;

use super::tls::RedisTlsArgs;

const MALFORMED: &str = "give the server as redis://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE], or rediss:// for \
                         TLS, with a database from 0 to 15; percent-encode / ? # and % in a password";

/// The options for connecting to a Redis server.
#[derive(Debug, clap::Args)]
pub(crate) struct RedisArgs {
    /// Password of the Redis server, if its URL has none
    #[arg(
        long,
        value_name = "PASSWORD",
        env = "REDISCLI_AUTH",
        hide_env_values = true
    )]
    redis_password: Option<String>,
    #[command(flatten)]
    tls: RedisTlsArgs,
}

/// A server, with the login and the database to copy.
#[derive(Clone)]
pub(crate) struct Address {
    pub(super) tls: Option<Arc<ClientConfig>>,
    /// A name or an IP address; IPv6 in brackets.
    pub(crate) host: String,
    pub(crate) port: u16,
    /// The user; empty for the default one.
    pub(crate) user: Vec<u8>,
    pub(crate) password: Option<Vec<u8>>,
    /// The only database to copy, or `None` for all.
    pub(crate) database: Option<Database>,
}

impl Address {
    /// Parses a URL. Returns `None` if `text` has no scheme of Redis, and so names a file.
    pub(crate) fn parse(text: &str, args: &RedisArgs) -> Result<Option<Address>, Failure> {
        let scheme = text.split_once("://").unwrap_or_default().0;
        let tls = match scheme.to_ascii_lowercase().as_str() {
            "redis" | "valkey" if args.tls.is_empty() => None,
            "redis" | "valkey" => {
                return Err(Failure::Refused(
                    "--redis-ca and --redis-cert need a rediss:// URL".to_owned(),
                ));
            }
            "rediss" | "valkeys" => Some(args.tls.load()?),
            _ => return Ok(None),
        };
        let decode = |text: &str| percent_decode_str(text).collect();
        let address = |url: Url| {
            Some(Address {
                tls,
                host: url.host_str()?.to_owned(),
                port: url.port().unwrap_or(6379),
                user: decode(url.username()),
                password: url
                    .password()
                    .map(decode)
                    .or(args.redis_password.as_deref().map(Vec::from)),
                database: match url.path().trim_start_matches('/') {
                    _ if url.query().or(url.fragment()).is_some() => return None,
                    "" => None,
                    number => Some(Database::new(number.parse().ok()?)?),
                },
            })
        };
        let address = Url::parse(text).ok().and_then(address).map(Some);
        address.ok_or_else(|| Failure::Refused(MALFORMED.to_owned()))
    }

    /// Puts the server's name before the message of a failure.
    pub(crate) fn attribute(&self, failure: Failure) -> Failure {
        match failure {
            Failure::Unreachable(reason) => Failure::Unreachable(format!("{self}: {reason}")),
            other => Failure::Refused(format!("{self}: {other}")),
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Redis at {}:{}", self.host, self.port)
    }
}
