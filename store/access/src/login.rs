//! Passwords and tokens: as clients send them, and as they are kept.

use std::fmt;
use std::hint::black_box;

use argon2::{Algorithm, Argon2, Params, Version};
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine};
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq;

use crate::Policy;

/// The longest password or token.
pub const SECRET_BYTES_MAX: usize = 1024;

/// A token is this, its user's name in Base64, a dot and random bytes in Base64.
const TOKEN_START: &str = "tinykv1.";

/// The name and the secret that a client claims. `Debug` shows no secret.
#[derive(Clone)]
pub struct Login {
    /// A possible name of a user.
    pub user: String,
    /// The password, or the whole token.
    pub secret: Vec<u8>,
}

/// The hash of a password or token: Argon2id with 19 MiB and two passes.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Secret {
    salt: [u8; 16],
    argon2id: [u8; 32],
}

impl Login {
    /// A name and a password; `None` if no user can have them.
    pub fn new(user: &[u8], secret: &[u8]) -> Option<Login> {
        let user = str::from_utf8(user)
            .ok()
            .filter(|user| Policy::is_name(user))?;
        (secret.len() <= SECRET_BYTES_MAX).then(|| Login {
            user: user.to_owned(),
            secret: secret.to_vec(),
        })
    }

    /// A new token for a user.
    pub fn token(user: &str, random: &[u8; 32]) -> String {
        let [user, random] = [user.as_bytes(), random].map(|it| BASE64_URL_SAFE_NO_PAD.encode(it));
        format!("{TOKEN_START}{user}.{random}")
    }

    /// Reads a token.
    pub fn from_token(token: &[u8]) -> Option<Login> {
        let (user, _) = split(token.strip_prefix(TOKEN_START.as_bytes())?, b'.')?;
        Login::new(&BASE64_URL_SAFE_NO_PAD.decode(user).ok()?, token)
    }

    /// Reads the header `authorization`: `Basic` (RFC 7617), or `Bearer` with a token.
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

    /// The secret that this login proves. A failure takes the same time however many there are, so it does not
    /// tell whether the user exists.
    pub fn verify(&self, secrets: &[Secret]) -> Option<Secret> {
        (0..Secret::PER_USER_MAX).find_map(|at| {
            let secret = secrets.get(at).copied();
            let expected = secret.unwrap_or_default();
            let hashed = black_box(Secret::new(&self.secret, expected.salt));
            secret.filter(|_| hashed.argon2id.ct_eq(&expected.argon2id).into())
        })
    }
}

impl Secret {
    /// The present secret, and the former one during a rotation.
    pub(crate) const PER_USER_MAX: usize = 2;

    /// Hashes a password or token with a random salt. It takes tens of milliseconds.
    pub fn new(secret: &[u8], salt: [u8; 16]) -> Secret {
        let cost = Params::new(19 << 10, 2, 1, None).expect("within Argon2's limits");
        let mut argon2id = [0; 32];
        Argon2::new(Algorithm::Argon2id, Version::V0x13, cost)
            .hash_password_into(secret, &salt, &mut argon2id)
            .expect("all lengths are within Argon2's limits");
        Secret { salt, argon2id }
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

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}
