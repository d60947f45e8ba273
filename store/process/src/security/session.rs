//! The identity of one connection or request, and its permission checks.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use tinykv_access::{Family, Grant, Level, Login, Policy, Rights, SecretHash, display_key};

use super::{AuditEntry, ChangeKind, Denial, Guard};

/// A caller of this process. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Session {
    pub(super) guard: Arc<Guard>,
    pub(super) address: SocketAddr,
    pub(super) caller: Caller,
}

#[derive(Clone, Debug)]
pub(super) enum Caller {
    /// A connection without TLS. It has no identity, and its password is never checked.
    Unencrypted,
    Anonymous,
    /// A client that has yet to send the password of the Redis port.
    PasswordRequired,
    /// A store or a placement member.
    Process(Arc<str>),
    /// A caller identified by the name in its certificate.
    Certified(Arc<str>),
    /// A user who logged in. The login is valid as long as the user has this secret.
    LoggedIn(Arc<str>, SecretHash),
}

impl Session {
    /// Returns the process's guard.
    pub fn guard(&self) -> &Arc<Guard> {
        &self.guard
    }

    /// Returns the caller's authenticated name.
    pub fn name(&self) -> Option<&str> {
        match &self.caller {
            Caller::Unencrypted | Caller::Anonymous | Caller::PasswordRequired => None,
            Caller::Process(name) | Caller::Certified(name) | Caller::LoggedIn(name, _) => {
                Some(name)
            }
        }
    }

    /// Returns whether the caller has the certificate of a store or a placement member.
    pub fn is_process(&self) -> bool {
        matches!(self.caller, Caller::Process(_))
    }

    /// Authenticates with a password or token and returns the new session. `None` represents a
    /// malformed login. If the process is open to all callers, a login that cannot be verified is
    /// ignored.
    ///
    /// # Errors
    /// The login is wrong, or was sent without TLS. The denial is recorded.
    pub async fn log_in(&self, login: Option<Login>) -> Result<Session, Denial> {
        let policy = self.guard.policy.load_full();
        let name = login.as_ref().map_or("", |login| &login.user);
        // An unknown name is not recorded, because it may be a password entered in the wrong field.
        let (name, user) = policy.users.get_key_value(name).unzip();
        let is_unencrypted = matches!(self.caller, Caller::Unencrypted);
        let verified = match login {
            _ if matches!(self.caller, Caller::PasswordRequired) => {
                self.guard
                    .verify_redis_password(login, self.address.ip())
                    .await
            }
            _ if self.guard.is_open() && (is_unencrypted || user.is_none()) => {
                return Ok(self.clone());
            }
            _ if is_unencrypted => Err(Denial::Unencrypted),
            None => Err(Denial::WrongSecret),
            Some(login) => {
                let (name, secrets) = (Arc::from(&*login.user), user.map(|it| it.secrets.clone()));
                let verified =
                    self.guard
                        .logins
                        .verify(login, secrets.unwrap_or_default(), self.address.ip());
                verified.await.map(|secret| Caller::LoggedIn(name, secret))
            }
        };
        let name = name.map(String::as_str);
        verified
            .map(|caller| Session {
                caller,
                ..self.clone()
            })
            .inspect_err(|denial| {
                self.guard
                    .audit
                    .record_refusal(Some(self.address), name, "login", denial)
            })
    }

    /// Returns a session of a user without a login, for testing that user's grants. It must not serve
    /// requests.
    #[must_use]
    pub fn impersonate(&self, user: &str) -> Session {
        Session {
            caller: Caller::Certified(user.into()),
            ..self.clone()
        }
    }

    /// Rejects a caller that must authenticate and has not.
    pub fn check_authenticated(&self) -> Result<(), Denial> {
        self.rights(&self.guard.policy.load()).map(drop)
    }

    /// Rejects all callers except stores and placement members.
    pub fn check_process(&self) -> Result<(), Denial> {
        let is_unrestricted = self.rights(&self.guard.policy.load())?.is_none();
        if self.is_process() || is_unrestricted && self.guard.is_open() {
            Ok(())
        } else {
            Err(Denial::NotClusterProcess)
        }
    }

    /// Rejects a caller whose grants do not include `grant`.
    pub fn check_grant(&self, grant: &Grant) -> Result<(), Denial> {
        self.check(|rights| (!rights.includes(grant)).then(|| grant.to_string()))
    }

    /// Rejects a caller that lacks `level` access to any of `keys`.
    pub fn check_keys(
        &self,
        level: Level,
        family: Family,
        keys: impl IntoIterator<Item: AsRef<[u8]>>,
    ) -> Result<(), Denial> {
        self.check(|rights| {
            let key = keys
                .into_iter()
                .find(|key| !rights.allows_key(level, family, key.as_ref()))?;
            Some(format!(
                "{level} on key {}",
                display_key(key.as_ref(), "``")
            ))
        })
    }

    /// Rejects a caller that lacks `level` access to any part of a range. An empty `upper` means
    /// unbounded.
    pub fn check_range(
        &self,
        level: Level,
        family: Family,
        lower: &[u8],
        upper: &[u8],
    ) -> Result<(), Denial> {
        self.check(|rights| {
            (!rights.allows_range(level, family, lower, upper)).then(|| {
                let (lower, upper) = (
                    display_key(lower, "the first key"),
                    display_key(upper, "the last"),
                );
                format!("{level} on the whole range from {lower} to {upper}")
            })
        })
    }

    /// Returns the prefixes of the raw keys that the caller may read and of those that it may write, or
    /// `None` if it is unrestricted.
    pub fn raw_prefixes(&self) -> Result<Option<[Vec<Bytes>; 2]>, Denial> {
        let policy = self.guard.policy.load();
        let of = |rights: Rights<'_>, level| {
            let prefixes = rights.prefixes(level, Family::Raw);
            prefixes.map(|it| Bytes::copy_from_slice(&it)).collect()
        };
        Ok(self
            .rights(&policy)?
            .map(|rights| [of(rights, Level::Read), of(rights, Level::Write)]))
    }

    /// Waits until `check` fails, and returns its denial. It runs at once, and after each change of the
    /// policy. A stream ends with this future, because it may stay idle indefinitely (P7).
    pub async fn await_denial(&self, check: impl Fn(&Session) -> Result<(), Denial>) -> Denial {
        let mut changes = self.guard.policy_changes();
        loop {
            if let Err(denial) = check(self) {
                return denial;
            }
            changes.changed().await.expect("the guard has the sender");
        }
    }

    /// Counts a denial and writes it to the audit log.
    pub fn record_denial(&self, action: &str, denial: Denial) -> Denial {
        self.guard
            .audit
            .record_refusal(Some(self.address), self.name(), action, &denial);
        denial
    }

    /// Begins the audit line of a change. `action` is a sentence that contains no value or secret.
    pub fn begin_change(&self, kind: ChangeKind, action: String) -> AuditEntry {
        AuditEntry {
            session: self.clone(),
            kind,
            action,
            error: Some("the caller left before the outcome was known".to_owned()),
        }
    }

    /// Writes an administrative change to the audit log, with its error if it failed.
    pub fn record_change(&self, action: &str, error: Option<&str>) {
        self.begin_change(ChangeKind::Administrative, action.to_owned())
            .end(error);
    }

    fn check(&self, lacks: impl FnOnce(Rights<'_>) -> Option<String>) -> Result<(), Denial> {
        match self.rights(&self.guard.policy.load())?.and_then(lacks) {
            None => Ok(()),
            Some(lacks) => Err(Denial::NoGrant {
                user: self.name().unwrap_or_default().to_owned(),
                lacks,
            }),
        }
    }

    /// Returns the rights that restrict the caller, or `None` if it is unrestricted.
    fn rights<'a>(&self, policy: &'a Policy) -> Result<Option<Rights<'a>>, Denial> {
        let has = |name: &str, secret| {
            policy
                .users
                .get(name)
                .is_some_and(|it| it.secrets.contains(secret))
        };
        let is_open = !policy.is_enabled && !self.guard.args.requires_tls();
        match &self.caller {
            Caller::PasswordRequired => Err(Denial::NoIdentity),
            Caller::Process(_) => Ok(None),
            // Without certificates there are no users, and a login is that of the Redis port.
            _ if is_open && !self.guard.has_tls() => Ok(None),
            Caller::Unencrypted | Caller::Anonymous if is_open => Ok(None),
            Caller::Unencrypted => Err(Denial::Unencrypted),
            Caller::Anonymous => Err(Denial::NoIdentity),
            Caller::LoggedIn(name, secret) if !has(name, secret) => Err(Denial::WrongSecret),
            Caller::Certified(name) | Caller::LoggedIn(name, _) => match policy.rights(name) {
                Some(rights) => Ok(Some(rights)),
                None if policy.gives_full_access(name) => Ok(None),
                None => Err(Denial::UnknownUser(name.to_string())),
            },
        }
    }
}

/// Formats the caller as `NAME@IP`, or as the IP address alone if it has no name.
impl fmt::Display for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.name().map_or(Ok(()), |name| write!(f, "{name}@"))?;
        self.address.ip().fmt(f)
    }
}
