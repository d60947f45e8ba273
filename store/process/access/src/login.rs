//! Passwords and tokens, in the form that clients send and in the stored form.

use std::fmt;
use std::hint::black_box;

use argon2::{Algorithm, Argon2, Params, Version};
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine};
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq;

use crate::Policy;

/// Maximum length of a password or token, in bytes.
pub const SECRET_BYTES_MAX: usize = 1024;

/// The prefix of a token. It is followed by the Base64 user name, a dot, and Base64 random bytes.
const TOKEN_START: &str = "tinykv1.";

/// The user name and secret that a client presents. Its `Debug` output omits the secret.
#[derive(Clone)]
pub struct Login {
    /// A syntactically valid user name. The user may not exist.
    pub user: String,
    /// The password, or the whole token.
    pub secret: Vec<u8>,
}

/// The hash of a password or token: Argon2id with 19 MiB and two passes.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SecretHash {
    salt: [u8; 16],
    argon2id: [u8; 32],
}

impl Login {
    /// Creates a login from a name and a password. Returns `None` if the name is invalid or the
    /// password is too long.
    pub fn new(user: &[u8], secret: &[u8]) -> Option<Login> {
        let user = str::from_utf8(user)
            .ok()
            .filter(|user| Policy::is_valid_name(user))?;
        (secret.len() <= SECRET_BYTES_MAX).then(|| Login {
            user: user.to_owned(),
            secret: secret.to_vec(),
        })
    }

    /// Builds a new token for `user` from random bytes.
    pub fn token(user: &str, random: &[u8; 32]) -> String {
        let [user, random] = [user.as_bytes(), random].map(|it| BASE64_URL_SAFE_NO_PAD.encode(it));
        format!("{TOKEN_START}{user}.{random}")
    }

    /// Parses a token.
    pub fn from_token(token: &[u8]) -> Option<Login> {
        let (user, _) = split(token.strip_prefix(TOKEN_START.as_bytes())?, b'.')?;
        Login::new(&BASE64_URL_SAFE_NO_PAD.decode(user).ok()?, token)
    }

    /// Parses an `authorization` header: `Basic` (RFC 7617), or `Bearer` with a token.
    pub fn from_header(header: &[u8]) -> Option<Login> {
        let (scheme, rest) = split(header, b' ')?;
        match &scheme.to_ascii_lowercase()[..] {
            b"bearer" => Login::from_token(rest.trim_ascii()),
            b"basic" => {
                let decoded = BASE64_STANDARD.decode(rest.trim_ascii()).ok()?;
                let (user, password) = split(&decoded, b':')?;
                Login::new(user, password)
            }
            _ => None,
        }
    }

    /// Returns the secret that this login matches, if any. A failure takes the same time regardless
    /// of the number of secrets, so it does not reveal whether the user exists.
    pub fn verify(&self, secrets: &[SecretHash]) -> Option<SecretHash> {
        (0..SecretHash::PER_USER_MAX).find_map(|at| {
            let secret = secrets.get(at).copied();
            let expected = secret.unwrap_or_default();
            let hashed = black_box(SecretHash::new(&self.secret, expected.salt));
            secret.filter(|_| hashed.argon2id.ct_eq(&expected.argon2id).into())
        })
    }
}

impl SecretHash {
    /// Maximum number of secrets per user: the current one and, during a rotation, the previous
    /// one.
    pub(crate) const PER_USER_MAX: usize = 2;

    /// Hashes a password or token with a random salt. It takes tens of milliseconds.
    pub fn new(secret: &[u8], salt: [u8; 16]) -> SecretHash {
        let cost = Params::new(19 << 10, 2, 1, None).expect("within Argon2's limits");
        let mut argon2id = [0; 32];
        Argon2::new(Algorithm::Argon2id, Version::V0x13, cost)
            .hash_password_into(secret, &salt, &mut argon2id)
            .expect("all lengths are within Argon2's limits");
        SecretHash { salt, argon2id }
    }
}

fn split(bytes: &[u8], separator: u8) -> Option<(&[u8], &[u8])> {
    let at = bytes.iter().position(|byte| *byte == separator)?;
    Some((&bytes[..at], &bytes[at + 1..]))
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Login({})", self.user)
    }
}

impl fmt::Debug for SecretHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretHash")
    }
}
