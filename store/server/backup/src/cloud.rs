//! Opens S3, Google Cloud Storage and Azure buckets, with credentials from the environment or a
//! file.

mod secrets;

use std::collections::{BTreeMap, VecDeque};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::{ClientOptions, ObjectStore, RetryConfig};
use parking_lot::Mutex;

use crate::Error;

/// The environment variable that names a file of `NAME=VALUE` lines. The file is read on each use,
/// so that keys can be rotated.
const CREDENTIALS_FILE_VAR: &str = "TINYKV_BACKUP_CREDENTIALS";

/// The environment variable that allows a process without keys to use the role of its machine or
/// container.
const MACHINE_ROLE_VAR: &str = "TINYKV_BACKUP_MACHINE_ROLE";

/// The variables that name the file with a Google service account's key.
const GOOGLE_KEY_FILE_VARS: [&str; 2] =
    ["GOOGLE_APPLICATION_CREDENTIALS", "GOOGLE_SERVICE_ACCOUNT"];

/// Maximum number of buckets whose clients are kept.
const CLIENTS_MAX: usize = 8;

/// The clients that were used last. Each keeps its connections, and the temporary credentials of a role.
static CLIENTS: Mutex<VecDeque<Client>> = Mutex::new(VecDeque::new());

/// The client of one bucket.
struct Client {
    url: String,
    /// The variables from which it was built, and the contents of the key files that they name.
    settings: (Variables, [Option<Vec<u8>>; 2]),
    store: Arc<dyn ObjectStore>,
}

/// Returns the client of a bucket. It is built again once its credentials have changed.
pub(crate) fn open(scheme: &str, bucket: &str) -> Result<Arc<dyn ObjectStore>, Error> {
    let (url, variables) = (format!("{scheme}://{bucket}"), Variables::read()?);
    let key_files =
        GOOGLE_KEY_FILE_VARS.map(|name| tinykv_tls::read_small_file(variables.0.get(name)?).ok());
    let settings = (variables, key_files);
    let is_current = |it: &&Client| it.url == url && it.settings == settings;
    if let Some(client) = CLIENTS.lock().iter().find(is_current) {
        return Ok(Arc::clone(&client.store));
    }
    let store = build(scheme, &url, &settings.0)?;
    let mut clients = CLIENTS.lock();
    clients.retain(|it| it.url != url);
    clients.truncate(CLIENTS_MAX - 1);
    clients.push_front(Client {
        url,
        settings,
        store: Arc::clone(&store),
    });
    Ok(store)
}

/// Replaces the values of the variables for secrets in a library's or a server's message.
pub(crate) fn hide_secrets(text: String) -> String {
    match Variables::read() {
        Ok(variables) => secrets::hide(&variables.0, text),
        Err(error) => error.to_string(),
    }
}

fn is_cloud_variable(name: &str) -> bool {
    ["AWS_", "AZURE_", "GOOGLE_"]
        .iter()
        .any(|it| name.starts_with(it))
}

fn build(scheme: &str, url: &str, variables: &Variables) -> Result<Arc<dyn ObjectStore>, Error> {
    #[expect(
        deprecated,
        reason = "it lacks post-quantum key exchange, but AWS-LC would add minutes to a first build"
    )]
    let _installed_before =
        tokio_rustls::rustls::crypto::ring::default_provider().install_default();
    // Plain HTTP is used only for an endpoint that is given with `http://`.
    let client = ClientOptions::new()
        .with_allow_http(true)
        .with_timeout(Duration::from_mins(2));
    let retry = RetryConfig {
        max_retries: 6,
        retry_timeout: Duration::from_secs(20),
        ..RetryConfig::default()
    };
    // A macro is needed because the builders have the same methods but no common trait.
    macro_rules! build {
        ($builder:ident, $prefix:literal, $keys:expr) => {{
            variables.require_credentials(url, &$keys)?;
            secrets::check_files(&variables.0, $prefix)?;
            let build = |client: ClientOptions| {
                let builder = $builder::new()
                    .with_url(url)
                    .with_client_options(client)
                    .with_retry(retry.clone());
                let settings = variables.with_prefix($prefix);
                settings
                    .fold(builder, |it, (key, value)| it.with_config(key, value))
                    .build()
            };
            let built = build(client.clone()).or_else(|error| {
                match build(client.with_no_system_certificates(true)) {
                    Ok(store) if variables.has_plain_endpoint($prefix) => Ok(store),
                    Ok(_) => Err(Error::Refused(format!(
                        "{url} needs the system's root certificates: install the package ca-certificates"
                    ))),
                    Err(_) => Err(Error::Refused(format!("{url}: {}", hide_secrets(error.to_string())))),
                }
            });
            Arc::new(built?)
        }};
    }
    Ok(match scheme {
        "s3" => build!(
            AmazonS3Builder,
            "AWS_",
            [
                "AWS_ACCESS_KEY_ID",
                "AWS_WEB_IDENTITY_TOKEN_FILE and AWS_ROLE_ARN"
            ]
        ),
        "gs" => build!(GoogleCloudStorageBuilder, "GOOGLE_", GOOGLE_KEY_FILE_VARS),
        _ => build!(
            MicrosoftAzureBuilder,
            "AZURE_",
            [
                "AZURE_STORAGE_ACCOUNT_KEY",
                "AZURE_STORAGE_SAS_KEY",
                "AZURE_CLIENT_SECRET and AZURE_CLIENT_ID and AZURE_TENANT_ID"
            ]
        ),
    })
}

/// The environment variables, overridden by those in the credentials file.
#[derive(PartialEq)]
struct Variables(BTreeMap<String, String>);

impl Variables {
    fn read() -> Result<Variables, Error> {
        let texts = std::env::vars_os()
            .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        let mut all: BTreeMap<String, String> = texts.collect();
        if let Some(path) = all.get(CREDENTIALS_FILE_VAR).cloned() {
            // The variable's value is not shown, because it may be a secret by mistake.
            let refuse = |problem: String| {
                Error::Refused(format!(
                    "the file that {CREDENTIALS_FILE_VAR} names: {problem}"
                ))
            };
            let text =
                tinykv_tls::read_small_text(&path).map_err(|error| refuse(error.to_string()))?;
            let lines = text
                .trim_start_matches('\u{feff}')
                .lines()
                .map(str::trim)
                .zip(1..);
            for (line, number) in
                lines.filter(|(line, _)| !line.is_empty() && !line.starts_with('#'))
            {
                let setting = line.trim_start_matches("export ").split_once('=');
                let (name, value) =
                    setting.ok_or_else(|| refuse(format!("line {number} is not NAME=VALUE")))?;
                all.insert(
                    name.trim().to_uppercase(),
                    value.trim().trim_matches(['"', '\'']).to_owned(),
                );
            }
        }
        all.retain(|_, value| !value.is_empty());
        let is_url = |url: &str| {
            url.parse::<tonic::transport::Uri>()
                .is_ok_and(|it| it.scheme().is_some())
        };
        // Reject invalid endpoints and regions here, because they make the library panic when it
        // signs a request.
        for (name, value) in all.iter_mut().filter(|(name, _)| is_cloud_variable(name)) {
            *value = value.trim().to_owned();
            if name.contains("_ENDPOINT")
                && !name.contains("_ENDPOINTS")
                && !name.contains("_USE_")
                && !is_url(value)
            {
                return Err(Error::Refused(format!(
                    "{name} is not a URL: write it as https://HOST:PORT"
                )));
            }
            if name.ends_with("_REGION") && !is_url(&format!("https://{value}")) {
                return Err(Error::Refused(format!(
                    "{name} is not a region: write it like eu-west-1"
                )));
            }
        }
        Ok(Variables(all))
    }

    /// Returns whether the storage endpoint uses plain HTTP.
    fn has_plain_endpoint(&self, prefix: &str) -> bool {
        self.0.iter().any(|(name, value)| {
            name.starts_with(prefix) && name.contains("_ENDPOINT") && value.starts_with("http://")
        })
    }

    /// Fails if the library would fall back to the machine's role without the explicit opt-in. Any
    /// one entry of `keys` suffices. An entry names one variable, or several joined by " and ".
    fn require_credentials(&self, url: &str, keys: &[&str]) -> Result<(), Error> {
        let has_role = self.0.get(MACHINE_ROLE_VAR).is_some_and(|it| it == "true");
        let is_set = |key: &&str| key.split(" and ").all(|name| self.0.contains_key(name));
        if has_role || keys.iter().any(is_set) {
            return Ok(());
        }
        Err(Error::Refused(format!(
            "no credentials for {url}: set {} or {MACHINE_ROLE_VAR}=true, in the environment or in the file that {CREDENTIALS_FILE_VAR} names",
            keys.join(", ")
        )))
    }

    fn with_prefix<K: FromStr>(&self, prefix: &str) -> impl Iterator<Item = (K, &String)> {
        let own = self
            .0
            .iter()
            .filter(move |(name, _)| name.starts_with(prefix));
        own.filter_map(|(name, value)| Some((name.to_lowercase().parse().ok()?, value)))
    }
}
