//! The options of an archive. One that is not given keeps its value.

use std::time::Duration;

use tinykv_archive::orders;
use tinykv_backup::Location;
use tinykv_console::failure::Failure;
use tinykv_proto::archive::Target;

/// The shortest history.
const KEEP_MIN: Duration = Duration::from_secs(10);

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Keep at least this much history, such as 36h or 30d [default: as before, at first 7d]
    #[arg(long, visible_alias = "keep-for", value_name = "TIME", value_parser = humantime::parse_duration, requires = "url")]
    keep: Option<Duration>,
    /// Include users with their password hashes, roles, and whether authentication is enabled
    /// [default: as before, at first included]
    #[arg(long, conflicts_with = "without_users")]
    pub(crate) with_users: bool,
    /// Leave the users out; a promoted cluster keeps its own
    #[arg(long)]
    pub(crate) without_users: bool,
    /// Include the cluster's settings, placement rules and kept prefixes [default: as before, at first
    /// included]
    #[arg(long, conflicts_with = "without_settings")]
    pub(crate) with_settings: bool,
    /// Leave the settings out; a promoted cluster keeps its own
    #[arg(long)]
    pub(crate) without_settings: bool,
}

impl Options {
    /// Returns the target at `url`, with the options of `earlier` where none is given.
    pub(crate) fn target(&self, url: &str, earlier: Option<&Target>) -> Result<Target, Failure> {
        if self.keep.is_some_and(|it| it < KEEP_MIN) {
            return Err(Failure::Refused(format!(
                "--keep must be at least {KEEP_MIN:?}"
            )));
        }
        let to_ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let choice = |with: bool, without: bool| (with || without).then_some(with);
        let given = orders::Options {
            keep_ms: self.keep.map(to_ms),
            with_users: choice(self.with_users, self.without_users),
            with_settings: choice(self.with_settings, self.without_settings),
        };
        Ok(given.target(Location::parse_url(url)?, earlier))
    }
}
