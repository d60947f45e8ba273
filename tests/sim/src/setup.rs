//! The parameters of a run: its size and the faults that are disabled. The seed generates the
//! environment. These limits only remove parts of it, to find out what a failure depends on.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::time::Duration;

use super::faults;

/// The size of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Profile {
    /// Six simulated seconds of faults; fast enough for thousands of seeds in a test run.
    #[default]
    Quick,
    /// Thirty simulated seconds of faults, with more clients.
    Long,
    /// One minute of faults on three stores with one region and no placement; used to measure
    /// speed.
    Three,
}

impl Profile {
    /// Returns the profile's name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Profile::Quick => "quick",
            Profile::Long => "long",
            Profile::Three => "three",
        }
    }

    fn safety_phase(self) -> Duration {
        match self {
            Profile::Quick => Duration::from_secs(6),
            Profile::Long => Duration::from_secs(30),
            Profile::Three => Duration::from_mins(1),
        }
    }

    /// Returns the minimum and maximum number of clients.
    pub(super) fn clients(self) -> (u64, u64) {
        match self {
            Profile::Quick => (4, 7),
            Profile::Long => (4, 8),
            Profile::Three => (5, 7),
        }
    }

    /// Returns whether a batch with this profile is expected to hit every probe and fault.
    pub(super) fn expects_full_coverage(self) -> bool {
        self != Profile::Three
    }
}

/// A profile and the limits applied to a seed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Setup {
    /// The size of the run.
    pub profile: Profile,
    /// The disabled kinds of faults, named as in [`Setup::kinds`].
    pub without: BTreeSet<&'static str>,
    /// Maximum number of scheduled faults; later ones are skipped.
    pub faults: Option<u64>,
    /// Maximum number of clients.
    pub clients: Option<u64>,
    /// The duration of the fault phase, in milliseconds.
    pub phase_ms: Option<u64>,
}

impl Setup {
    /// Creates a setup with the given profile and no limits.
    pub fn new(profile: Profile) -> Setup {
        Setup {
            profile,
            ..Setup::default()
        }
    }

    /// Returns the kinds of faults that can be disabled.
    pub fn kinds() -> impl Iterator<Item = &'static str> {
        faults::kinds()
    }

    /// Returns the command line arguments that select this setup, to be placed after the seed.
    pub fn arguments(&self) -> String {
        let mut arguments = format!("--profile {}", self.profile.name());
        let mut add = |text: std::fmt::Arguments<'_>| {
            // Writing to a string cannot fail.
            let _ = arguments.write_fmt(text);
        };
        for kind in &self.without {
            add(format_args!(" --without {kind}"));
        }
        for (name, value) in [
            ("faults", self.faults),
            ("clients", self.clients),
            ("phase-ms", self.phase_ms),
        ] {
            if let Some(value) = value {
                add(format_args!(" --{name} {value}"));
            }
        }
        arguments
    }

    pub(super) fn allows(&self, kind: &str) -> bool {
        !self.without.contains(kind)
    }

    pub(super) fn safety_phase(&self) -> Duration {
        self.phase_ms
            .map_or(self.profile.safety_phase(), Duration::from_millis)
    }
}
