//! Loads settings. A flag overrides the environment, which overrides the configuration file.
//!
//! A process declares its settings once, as a clap struct that flattens [`CommonArgs`]. Every long
//! flag `--some-flag` is then also the environment variable `TINYKV_SOME_FLAG` and the key
//! `some-flag` in the TOML file named by `--config`. Settings missing from the command line are
//! appended to it from the other two sources, and clap parses it again. All three sources thus use
//! the same value parsers, and an invalid value is reported with its source.
//!
//! Unknown keys in the file are rejected. Unknown `TINYKV_*` variables are ignored, because other
//! TinyKV programs share that namespace.

mod help;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, Args, CommandFactory, FromArgMatches, ValueEnum};
use tinykv_tls::{Credentials, Timeouts};

use crate::failure::Failure;
use crate::logging::{LogFormat, LogLevel};
use crate::program;
use crate::security::SecurityArgs;

/// Settings common to all processes.
#[derive(Args, Clone, Debug, PartialEq, Eq)]
pub struct CommonArgs {
    /// TOML configuration file; each key is a flag name without the leading dashes
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,

    /// Minimum severity of logged messages
    #[arg(long, value_name = "LEVEL", value_enum, default_value_t = LogLevel::Info)]
    pub log_level: LogLevel,

    /// Format of log lines
    #[arg(long, value_name = "FORMAT", value_enum, default_value_t = LogFormat::Text)]
    pub log_format: LogFormat,

    /// File to append the log to; SIGHUP reopens it after rotation [default: standard error]
    #[arg(long, value_name = "FILE")]
    pub log_file: Option<PathBuf>,

    /// Memory budget, in bytes or with a KiB, MiB or GiB suffix [default: 7/8 of the container's
    /// limit, or half of the machine's memory]
    #[arg(long, value_name = "SIZE")]
    pub memory: Option<ByteSize>,

    /// Timeout of a TCP connection to another process; a handshake gets 3 times and a name look-up 10
    /// times as much
    #[arg(long, value_name = "MS", default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(100..=60_000))]
    pub connect_timeout_ms: u64,

    /// Time without an answer to a ping after which a connection to another process is closed
    #[arg(long, value_name = "MS", default_value_t = 2_000, value_parser = clap::value_parser!(u64).range(2_000..=10_000))]
    pub ping_timeout_ms: u64,

    /// Time for which the process keeps serving after SIGTERM while /readyz fails, so that load
    /// balancers can notice
    #[arg(long, value_name = "MS", default_value_t = 0, value_parser = clap::value_parser!(u64).range(..=300_000))]
    pub shutdown_delay_ms: u64,

    /// Certificates, connection limits and the audit log.
    #[command(flatten)]
    pub security: SecurityArgs,
}

impl CommonArgs {
    /// Returns the certificates and time limits with which this process connects to others.
    ///
    /// # Errors
    /// See [`SecurityArgs::credentials`].
    pub fn credentials(&self) -> Result<Credentials, Failure> {
        let [connect, ping] =
            [self.connect_timeout_ms, self.ping_timeout_ms].map(Duration::from_millis);
        Ok(self
            .security
            .credentials()?
            .with_timeouts(Timeouts::new(connect, ping)))
    }
}

/// A setting that is on or off.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Switch {
    /// Enabled.
    On,
    /// Disabled.
    Off,
}

/// A number of bytes, written with or without a unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ByteSize(pub u64);

impl FromStr for ByteSize {
    type Err = String;

    fn from_str(text: &str) -> Result<ByteSize, String> {
        const UNITS: [(&str, u32); 4] = [("KiB", 10), ("MiB", 20), ("GiB", 30), ("B", 0)];
        let text = text.trim();
        let unit = UNITS.iter().find_map(|(unit, shift)| {
            let number = text.strip_suffix(unit)?;
            Some((number.trim_end(), *shift))
        });
        let (number, shift) = unit.unwrap_or((text, 0));
        let number = number
            .parse::<u64>()
            .ok()
            .filter(|_| !number.starts_with('+'));
        let bytes = number.and_then(|number| number.checked_mul(1 << shift));
        bytes.map(ByteSize).ok_or_else(|| {
            "expected bytes, or a number with KiB, MiB or GiB, such as 96MiB".to_owned()
        })
    }
}

/// The outcome of reading the settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LoadOutcome<T> {
    /// The settings of the process.
    Settings(T),
    /// The output of `--help` or `--version`. The caller prints it to standard output and exits
    /// successfully.
    Print(String),
}

/// The three sources a process reads its settings from.
pub struct Sources<'a> {
    /// The command line, program name first.
    pub arguments: Vec<OsString>,
    /// Looks up an environment variable.
    pub environment: &'a dyn Fn(&str) -> Option<OsString>,
    /// Reads the file named by `--config`.
    pub read_file: &'a dyn Fn(&std::path::Path) -> std::io::Result<String>,
}

/// Reads the settings of this process from its command line, environment and file.
///
/// # Errors
/// [`Failure::Configuration`] with one sentence that names the flag, variable or key.
pub fn load<T: CommandFactory + FromArgMatches>() -> Result<LoadOutcome<T>, Failure> {
    load_from(&Sources {
        arguments: std::env::args_os().collect(),
        environment: &|name| std::env::var_os(name),
        read_file: &|path| tinykv_tls::read_small_text(path),
    })
}

/// Like [`load`], but reads from the given sources.
///
/// # Errors
/// [`Failure::Configuration`] with one sentence that names the flag, variable or key.
pub fn load_from<T: CommandFactory + FromArgMatches>(
    sources: &Sources<'_>,
) -> Result<LoadOutcome<T>, Failure> {
    let command = help::grouped(T::command()).version(program::version()).after_help(
        "Each flag --some-flag can also be given as the environment variable TINYKV_SOME_FLAG or \
         as the key some-flag of the file named by --config; a flag wins over the environment, \
         the environment over the file.",
    );
    let lenient = command.clone().mut_args(|arg| arg.required(false));
    let given = match lenient.try_get_matches_from(&sources.arguments) {
        Ok(matches) => matches,
        Err(error) => {
            // Only the strict command's help shows the required flags.
            let error = command
                .try_get_matches_from(&sources.arguments)
                .err()
                .unwrap_or(error);
            return explain_error(&error, &BTreeMap::new());
        }
    };
    let settable: Vec<&Arg> = command
        .get_arguments()
        .filter(|arg| is_setting(arg))
        .collect();
    let open: Vec<&Arg> = settable
        .iter()
        .copied()
        .filter(|arg| given.value_source(arg.get_id().as_str()) != Some(ValueSource::CommandLine))
        .collect();

    let mut origins = BTreeMap::new();
    let mut arguments = sources.arguments.clone();
    let mut append = |arg: &Arg, origin: String, values: Vec<OsString>| {
        origins.insert(flag_name(arg), origin);
        arguments.extend(values);
    };
    let mut config = given.get_one::<PathBuf>("config").cloned();
    let mut from_environment = Vec::new();
    for &arg in &open {
        let name = env_var_name(arg);
        if let Some(value) = (sources.environment)(&name) {
            from_environment.push(arg.get_id());
            if arg.get_id() == "config" {
                config = Some(PathBuf::from(&value));
            }
            append(
                arg,
                format!("environment variable {name}"),
                env_to_args(arg, &name, value)?,
            );
        }
    }
    if let Some(path) = config {
        for (key, value) in read_table(&path, sources.read_file, &settable)? {
            let Some(arg) = open.iter().find(|arg| arg.get_long() == Some(&key)) else {
                continue;
            };
            if !from_environment.contains(&arg.get_id()) {
                let origin = format!("key `{key}` of {}", path.display());
                let values = toml_to_args(arg, &origin, value)?;
                append(arg, origin, values);
            }
        }
    }
    let parsed = command
        .try_get_matches_from(arguments)
        .and_then(|matches| T::from_arg_matches(&matches));
    match parsed {
        Ok(settings) => Ok(LoadOutcome::Settings(settings)),
        Err(error) => explain_error(&error, &origins),
    }
}

/// Returns whether `arg` is a setting: any long flag except help and version.
fn is_setting(arg: &Arg) -> bool {
    arg.get_long().is_some()
        && !matches!(
            arg.get_action(),
            ArgAction::Help | ArgAction::HelpShort | ArgAction::HelpLong | ArgAction::Version
        )
}

fn flag_name(arg: &Arg) -> String {
    format!("--{}", arg.get_long().unwrap_or_default())
}

fn env_var_name(arg: &Arg) -> String {
    let name = arg.get_long().unwrap_or_default();
    format!("TINYKV_{}", name.replace('-', "_").to_uppercase())
}

fn takes_value(arg: &Arg) -> bool {
    matches!(arg.get_action(), ArgAction::Set | ArgAction::Append)
}

/// Converts the value of an environment variable to command-line arguments.
fn env_to_args(arg: &Arg, origin: &str, value: OsString) -> Result<Vec<OsString>, Failure> {
    if takes_value(arg) {
        let mut argument = OsString::from(format!("{}=", flag_name(arg)));
        argument.push(value);
        return Ok(vec![argument]);
    }
    match value.to_str() {
        Some("true" | "1") => Ok(vec![OsString::from(flag_name(arg))]),
        Some("false" | "0" | "") => Ok(Vec::new()),
        _ => Err(Failure::configuration(format!(
            "invalid value `{}` in environment variable {origin}: expected true or false",
            value.to_string_lossy()
        ))),
    }
}

/// Converts a TOML value to command-line arguments.
fn toml_to_args(arg: &Arg, origin: &str, value: toml::Value) -> Result<Vec<OsString>, Failure> {
    let refuse = |expected: &str| {
        Err(Failure::configuration(format!(
            "invalid value in {origin}: expected {expected}"
        )))
    };
    if !takes_value(arg) {
        return match value {
            toml::Value::Boolean(true) => Ok(vec![OsString::from(flag_name(arg))]),
            toml::Value::Boolean(false) => Ok(Vec::new()),
            _ => refuse("true or false"),
        };
    }
    let many = matches!(arg.get_action(), ArgAction::Append);
    let texts = match value {
        toml::Value::Array(items) if many => items.iter().map(scalar_text).collect(),
        toml::Value::Table(table) if many => table
            .iter()
            .map(|(key, value)| Some(format!("{key}={}", scalar_text(value)?)))
            .collect(),
        single => scalar_text(&single).map(|text| vec![text]),
    };
    match texts {
        Some(texts) => Ok(texts
            .into_iter()
            .map(|text| OsString::from(format!("{}={text}", flag_name(arg))))
            .collect()),
        None if many => refuse("a string, a number, or a list of them"),
        None => refuse("a string or a number"),
    }
}

fn scalar_text(value: &toml::Value) -> Option<String> {
    match value {
        toml::Value::String(text) => Some(text.clone()),
        toml::Value::Integer(number) => Some(number.to_string()),
        toml::Value::Float(number) => Some(number.to_string()),
        toml::Value::Boolean(truth) => Some(truth.to_string()),
        toml::Value::Datetime(_) | toml::Value::Array(_) | toml::Value::Table(_) => None,
    }
}

/// Reads the configuration file and rejects unknown keys.
fn read_table(
    path: &std::path::Path,
    read_file: &dyn Fn(&std::path::Path) -> std::io::Result<String>,
    settable: &[&Arg],
) -> Result<toml::Table, Failure> {
    let name = path.display();
    let text = read_file(path).map_err(|error| {
        Failure::configuration(format!(
            "cannot read the configuration file {name}: {error}"
        ))
    })?;
    let table: toml::Table = text.parse().map_err(|error: toml::de::Error| {
        let line = error
            .span()
            .and_then(|span| text.get(..span.start))
            .map_or(1, |before| before.matches('\n').count() + 1);
        Failure::configuration(format!(
            "{name}, line {line}: {}",
            one_line(error.message())
        ))
    })?;
    for key in table.keys() {
        let known = settable
            .iter()
            .any(|arg| arg.get_long() == Some(key) && arg.get_id() != "config");
        if !known {
            let close = key.replace('_', "-").to_lowercase();
            let hint = settable
                .iter()
                .filter_map(|arg| arg.get_long())
                .find(|long| *long == close && *long != key)
                .map_or(String::new(), |long| format!(", did you mean `{long}`?"));
            return Err(Failure::configuration(format!(
                "unknown key `{key}` in {name}{hint}"
            )));
        }
    }
    Ok(table)
}

/// Converts a clap error into one sentence that names the value's source.
fn explain_error<T>(
    error: &clap::Error,
    origins: &BTreeMap<String, String>,
) -> Result<LoadOutcome<T>, Failure> {
    if matches!(
        error.kind(),
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion
    ) {
        return Ok(LoadOutcome::Print(error.render().to_string()));
    }
    let text = error.render().to_string();
    let paragraph = text.split("\n\n").next().unwrap_or_default();
    let mut sentence = one_line(paragraph.trim_start_matches("error: "));
    let argument = match error.get(ContextKind::InvalidArg) {
        Some(ContextValue::String(argument)) => argument.split([' ', '=']).next(),
        _ => None,
    };
    if let Some(origin) = argument.and_then(|argument| origins.get(argument)) {
        sentence = format!("{sentence} (from {origin})");
    }
    Err(Failure::Configuration(sentence))
}

fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests;
