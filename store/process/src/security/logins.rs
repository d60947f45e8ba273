//! Verifies passwords and tokens one at a time, so unauthenticated callers can use at most one core
//! and the memory of one hash.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ring::hmac;
use ring::rand::SystemRandom;
use tinykv_access::{Login, SecretHash, Throttle};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::Denial;

/// Maximum time that a login waits for its turn.
const WAIT_MAX: Duration = Duration::from_secs(3);
/// Maximum number of cached verified secrets. At the limit, the cache is cleared.
const VERIFIED_MAX: usize = 16_384;

pub(super) struct Logins {
    began: Instant,
    /// The lock is held while hashing, which serialises logins.
    state: Arc<Mutex<State>>,
}

struct State {
    throttle: Throttle,
    /// A fast hash of each verified password, so that a connection pool pays for Argon2 only once.
    verified: BTreeMap<SecretHash, hmac::Tag>,
    /// The key for those hashes, known only to this process.
    key: hmac::Key,
}

impl Default for Logins {
    fn default() -> Logins {
        let key = hmac::Key::generate(hmac::HMAC_SHA256, &SystemRandom::new());
        let state = State {
            throttle: Throttle::default(),
            verified: BTreeMap::new(),
            key: key.expect("the system gives random bytes"),
        };
        Logins {
            began: Instant::now(),
            state: Arc::new(Mutex::new(state)),
        }
    }
}

impl Logins {
    /// Returns the secret that matches a login. Throttling precedes the fast hash, which would
    /// otherwise allow guessing at full speed.
    pub(super) async fn verify(
        &self,
        login: Login,
        secrets: Vec<SecretHash>,
        address: IpAddr,
    ) -> Result<SecretHash, Denial> {
        let began = self.began;
        let turn = async {
            loop {
                let state = Arc::clone(&self.state).lock_owned().await;
                let wait = state.throttle.delay(&login.user, address, began.elapsed());
                if wait.is_zero() {
                    return state;
                }
                drop(state);
                sleep(wait).await;
            }
        };
        let mut state = timeout(WAIT_MAX, turn)
            .await
            .map_err(|_| Denial::TooManyAttempts)?;
        // The task completes even if the client disconnects, so every guess is counted.
        let verified = tokio::task::spawn_blocking(move || {
            let proved = state.verify_cached(&login, &secrets);
            match proved {
                Some(_) => state.throttle.on_success(&login.user, address),
                None => state
                    .throttle
                    .on_failure(&login.user, address, began.elapsed()),
            }
            proved
        });
        verified.await.ok().flatten().ok_or(Denial::WrongSecret)
    }
}

impl State {
    fn verify_cached(&mut self, login: &Login, secrets: &[SecretHash]) -> Option<SecretHash> {
        let fits = |tag: &hmac::Tag| hmac::verify(&self.key, &login.secret, tag.as_ref()).is_ok();
        if let Some(secret) = secrets
            .iter()
            .find(|it| self.verified.get(it).is_some_and(fits))
        {
            return Some(*secret);
        }
        let secret = login.verify(secrets)?;
        if self.verified.len() >= VERIFIED_MAX {
            self.verified.clear();
        }
        self.verified
            .insert(secret, hmac::sign(&self.key, &login.secret));
        Some(secret)
    }
}

impl fmt::Debug for Logins {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Logins")
    }
}
