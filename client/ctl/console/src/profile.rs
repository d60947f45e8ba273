//! Resolves the cluster's addresses and the user's credentials from flags, the environment and a
//! saved profile.
//!
//! A profile is a JSON file in `~/.config/tinykv/profiles`. No flag takes a secret, because the arguments of a
//! process are visible to all users.

use std::collections::BTreeMap;
use std::env;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use tinykv_access::Policy;
use tinykv_client::{Address, Credentials, Tls};
use tinykv_records::text::shell_quote;

use crate::failure::Failure;
use crate::private::{self, FileMode};

/// The profile that is used when neither a profile nor addresses are given.
pub const DEFAULT: &str = "default";
const PLACEMENT_DEFAULT: &str = "127.0.0.1:2379";

/// The TLS and authentication flags.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct ProfileArgs {
    /// Saved profile with addresses and credentials [default: the profile that has one of the -u
    /// addresses; without -u, `default`]
    #[arg(long, value_name = "NAME", env = "TINYKV_PROFILE", value_parser = name, global = true)]
    #[arg(help_heading = "Security")]
    profile: Option<String>,
    /// CA certificate of the cluster; enables TLS
    #[arg(long, value_name = "FILE", env = "TINYKV_TLS_CA", global = true)]
    #[arg(help_heading = "Security")]
    tls_ca: Option<PathBuf>,
    /// Your client certificate
    #[arg(long, value_name = "FILE", env = "TINYKV_TLS_CERT", global = true)]
    #[arg(help_heading = "Security")]
    tls_cert: Option<PathBuf>,
    /// Private key of your certificate
    #[arg(
        long,
        value_name = "FILE",
        env = "TINYKV_TLS_KEY",
        hide_env_values = true,
        global = true
    )]
    #[arg(help_heading = "Security")]
    tls_key: Option<PathBuf>,
    /// Log in as this user; the password is read from --password-file, TINYKV_PASSWORD or a prompt
    #[arg(long, value_name = "NAME", env = "TINYKV_USER", global = true)]
    #[arg(help_heading = "Security")]
    user: Option<String>,
    /// File with the password of --user
    #[arg(long, value_name = "FILE", global = true)]
    #[arg(help_heading = "Security")]
    password_file: Option<PathBuf>,
    /// File with a token to log in with [default: the token in TINYKV_TOKEN]
    #[arg(long, value_name = "FILE", global = true)]
    #[arg(help_heading = "Security")]
    token_file: Option<PathBuf>,
}

/// The addresses of one cluster and the credentials for it.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Profile {
    /// The addresses of placement's members.
    pub placement: Vec<String>,
    tls_ca: Option<PathBuf>,
    tls_cert: Option<PathBuf>,
    tls_key: Option<PathBuf>,
    user: Option<String>,
    password: Option<String>,
    token: Option<String>,
    /// The command-line flags that select this identity, each preceded by a space.
    #[serde(skip)]
    pub flags: String,
}

impl ProfileArgs {
    /// Returns the applicable profile, overridden by flags and the environment. An explicit
    /// identity replaces the profile's identity entirely.
    pub fn resolve(&self, placement: &[String]) -> Result<Profile, Failure> {
        // Errors and saved profiles show the addresses.
        if placement.iter().any(|it| it.contains('@')) {
            return Err(refused(
                "an address takes no user or password: give --user or --token-file",
            ));
        }
        let (name, saved) = self.saved_profile(placement)?.unzip();
        let saved = saved.unwrap_or_default();
        let secret = |file: &Option<PathBuf>, variable| match file {
            Some(file) => private::read(file).map(|text| Some(private::without_line_end(&text))),
            None => Ok(env::var(variable).ok()),
        };
        let absolute = |path: &Option<PathBuf>| {
            path.as_ref()
                .map(|it| std::path::absolute(it).unwrap_or(it.clone()))
        };
        let given = Profile {
            placement: saved.placement.clone(),
            tls_ca: saved.tls_ca.clone(),
            tls_cert: absolute(&self.tls_cert),
            tls_key: absolute(&self.tls_key),
            user: self.user.clone(),
            password: None,
            token: secret(&self.token_file, "TINYKV_TOKEN")?,
            flags: String::new(),
        };
        let has_identity = given.tls_cert.is_some()
            || given.tls_key.is_some()
            || given.user.is_some()
            || given.token.is_some();
        let mut profile = if has_identity { given } else { saved };
        profile.flags = self.flags(name);
        profile.tls_ca = absolute(&self.tls_ca).or(profile.tls_ca);
        if !placement.is_empty() {
            profile.placement = placement.to_vec();
        } else if profile.placement.is_empty() {
            profile.placement = vec![PLACEMENT_DEFAULT.to_owned()];
        }
        if let Some(user) = &profile.user {
            let known = secret(&self.password_file, "TINYKV_PASSWORD")?.or(profile.password);
            let password = known.map_or_else(
                || rpassword::prompt_password(format!("Password of {user}: ")),
                Ok,
            );
            let missing = |_| {
                refused("--user needs a password: give --password-file, or set TINYKV_PASSWORD")
            };
            profile.password = Some(password.map_err(missing)?);
        }
        Ok(profile)
    }

    /// Returns the flags that select the same identity, each preceded by a space.
    fn flags(&self, profile: Option<String>) -> String {
        let path = |path: &Option<PathBuf>| path.as_ref().map(|it| it.display().to_string());
        let all = [
            ("profile", profile),
            ("tls-ca", path(&self.tls_ca)),
            ("tls-cert", path(&self.tls_cert)),
            ("tls-key", path(&self.tls_key)),
            ("user", self.user.clone()),
            ("password-file", path(&self.password_file)),
            ("token-file", path(&self.token_file)),
        ];
        let flag = |(name, value): (&str, Option<String>)| {
            Some(format!(" --{name} {}", shell_quote(&value?)))
        };
        all.into_iter().filter_map(flag).collect()
    }

    /// Returns the saved profile that applies, with its name.
    fn saved_profile(&self, placement: &[String]) -> Result<Option<(String, Profile)>, Failure> {
        let mut all = Profile::load_all()?;
        if let Some(name) = &self.profile {
            return all
                .remove_entry(name)
                .map(Some)
                .ok_or_else(|| unknown_profile_error(name));
        }
        let is_given = |member: &String| {
            placement
                .iter()
                .any(|it| address_from_url(it) == address_from_url(member))
        };
        let default = all.remove_entry(DEFAULT);
        Ok(match placement {
            [] => default,
            _ => default
                .into_iter()
                .chain(all)
                .find(|(_, it)| it.placement.iter().any(is_given)),
        })
    }
}

/// Returns whether a command without `-u` might connect to a cluster other than the local one.
pub fn has_default() -> bool {
    ["TINYKV_PLACEMENT", "TINYKV_PROFILE"]
        .iter()
        .any(|name| env::var_os(name).is_some())
        || Profile::load_all().is_ok_and(|all| all.contains_key(DEFAULT))
}

impl Profile {
    /// Loads all saved profiles, keyed by name.
    pub fn load_all() -> Result<BTreeMap<String, Profile>, Failure> {
        let entries = directory().ok().and_then(|dir| dir.read_dir().ok());
        let named = entries.into_iter().flatten().flatten().filter_map(|entry| {
            Some((
                entry
                    .file_name()
                    .to_str()?
                    .strip_suffix(".json")?
                    .to_owned(),
                entry.path(),
            ))
        });
        let read = |(name, path): (String, PathBuf)| {
            let profile = serde_json::from_str(&private::read(&path)?);
            let damaged = |_| refused(&format!("{} is not a profile: remove it", path.display()));
            Ok((name, profile.map_err(damaged)?))
        };
        named.map(read).collect()
    }

    /// Saves the profile and returns the path of its file.
    pub fn save(&self, name: &str) -> Result<PathBuf, Failure> {
        let path = directory()?.join(format!("{name}.json"));
        let text =
            serde_json::to_string_pretty(self).map_err(|error| refused(&error.to_string()))?;
        private::write(&path, &text, FileMode::Owner).map(|()| path)
    }

    /// Deletes the saved profile with this name.
    pub fn remove(name: &str) -> Result<(), Failure> {
        let path = directory()?.join(format!("{name}.json"));
        std::fs::remove_file(&path).map_err(|error| match error.kind() {
            std::io::ErrorKind::NotFound => unknown_profile_error(name),
            _ => refused(&format!("cannot remove {}: {error}", path.display())),
        })
    }

    /// Describes the profile's identity for display, without the secret.
    pub fn identity(&self) -> String {
        match (&self.user, &self.token, &self.tls_cert) {
            (Some(user), ..) => format!("password of {user}"),
            (_, Some(_), _) => "token".to_owned(),
            (.., Some(certificate)) => certificate.display().to_string(),
            _ => "none".to_owned(),
        }
    }

    /// Loads the profile's certificates and login.
    pub fn credentials(&self) -> Result<Credentials, Failure> {
        let tls = match (&self.tls_ca, &self.tls_cert, &self.tls_key) {
            (None, None, None) if self.user.is_none() && self.token.is_none() => {
                return Ok(Credentials::default());
            }
            (None, ..) => return Err(refused("credentials are sent only over TLS: give --tls-ca")),
            (Some(authority), None, None) => Tls::new(authority)?,
            (Some(authority), Some(certificate), Some(key)) => {
                Tls::with_certificate(authority, certificate, key)?
            }
            _ => return Err(refused("give both --tls-cert and --tls-key, or neither")),
        };
        Ok(
            match (self.user.as_ref().zip(self.password.as_ref()), &self.token) {
                (Some((user, password)), _) => Credentials::password(tls, user, password),
                (None, Some(token)) => Credentials::token(tls, token)?,
                (None, None) => Credentials::certificate(tls),
            },
        )
    }
}

/// Parses a profile name.
pub fn name(text: &str) -> Result<String, String> {
    if Policy::is_valid_name(text) {
        Ok(text.to_owned())
    } else {
        Err("give 1 to 64 letters, digits, spaces and . _ - @".to_owned())
    }
}

fn directory() -> Result<PathBuf, Failure> {
    let chosen = env::var_os("XDG_CONFIG_HOME")
        .map(PathBuf::from)
        .filter(|it| it.is_absolute());
    let config = chosen.or_else(|| Some(env::home_dir()?.join(".config")));
    Ok(config
        .ok_or_else(|| refused("there is no home directory: set XDG_CONFIG_HOME"))?
        .join("tinykv/profiles"))
}

fn unknown_profile_error(name: &str) -> Failure {
    refused(&format!(
        "there is no profile {name}; see `tinykv-ctl profile list`"
    ))
}

/// Extracts the address from a member's URL.
pub fn address_from_url(url: &str) -> String {
    let address = url.parse::<Address>();
    address.map_or_else(|_| url.to_owned(), |address| address.to_string())
}

fn refused(sentence: &str) -> Failure {
    Failure::Refused(sentence.to_owned())
}
