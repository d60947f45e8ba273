//! Levels of failure domains: the label keys that describe a store's location, from the widest to
//! the narrowest.

use std::fmt;

/// Maximum number of levels.
pub const LEVELS_MAX: usize = 4;

/// Maximum length of a level's name in bytes.
const NAME_BYTES_MAX: usize = 16;

/// Maximum length of a label's value in bytes.
const VALUE_BYTES_MAX: usize = 64;

/// The setting value that means no level.
pub(super) const NONE: &str = "none";

/// The name of one level, which is a label key. It is stored inline, so that settings are `Copy`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Level([u8; NAME_BYTES_MAX]);

/// The levels of a cluster, widest first. The names are distinct.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Levels([Option<Level>; LEVELS_MAX]);

impl Level {
    /// Parses a name of lowercase letters, digits, `-` and `_`. The name `none` is not allowed.
    pub fn parse(name: &str) -> Option<Level> {
        let fits = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_');
        if name.is_empty() || name == NONE || !name.bytes().all(fits) {
            return None;
        }
        let mut bytes = [0; NAME_BYTES_MAX];
        bytes
            .get_mut(..name.len())?
            .copy_from_slice(name.as_bytes());
        Some(Level(bytes))
    }

    /// Returns the level's name.
    pub fn name(&self) -> &str {
        let used = self.0.iter().position(|byte| *byte == 0);
        let used = used.unwrap_or(NAME_BYTES_MAX);
        std::str::from_utf8(&self.0[..used]).expect("only ASCII is taken")
    }
}

impl Levels {
    /// A description of the valid values, for error messages.
    pub(super) const VALID_VALUES: &str = "none, or 1 to 4 different names separated by commas, the \
                                     widest first, such as zone,rack,host; each of at most 16 \
                                     small letters, digits, `-` or `_`";

    /// Returns the default levels: zone, rack and host.
    pub(super) fn standard() -> Levels {
        Levels::parse("zone,rack,host").expect("three names")
    }

    /// Parses comma-separated names, or `none`.
    pub fn parse(text: &str) -> Option<Levels> {
        let mut levels = Levels([None; LEVELS_MAX]);
        if text == NONE {
            return Some(levels);
        }
        for (position, name) in text.split(',').enumerate() {
            let level = Level::parse(name)?;
            if levels.iter().any(|known| known == level) {
                return None;
            }
            *levels.0.get_mut(position)? = Some(level);
        }
        Some(levels)
    }

    /// Returns the levels, widest first.
    pub fn iter(&self) -> impl Iterator<Item = Level> + use<> {
        self.0.into_iter().flatten()
    }

    /// Returns whether `name` is one of the levels.
    pub fn contains(&self, name: &str) -> bool {
        self.iter().any(|level| level.name() == name)
    }
}

/// Validates a label's value.
pub(super) fn check_value(value: &str) -> Result<(), String> {
    let fits = |c: char| !c.is_whitespace() && !c.is_control() && c != ',' && c != '=';
    if value.len() <= VALUE_BYTES_MAX && value.chars().all(fits) {
        Ok(())
    } else {
        Err(format!(
            "the value of a label must have at most {VALUE_BYTES_MAX} bytes and no spaces, commas \
             or `=`; got `{value}`"
        ))
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl fmt::Debug for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl fmt::Display for Levels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<String> = self.iter().map(|level| level.to_string()).collect();
        if names.is_empty() {
            f.write_str(NONE)
        } else {
            f.write_str(&names.join(","))
        }
    }
}
