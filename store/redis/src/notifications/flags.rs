//! The value of `notify-keyspace-events`, which selects channels and classes of events.

use std::fmt::{self, Write};

use tinykv_types::reply::Reply;

use super::SETTING;

/// The flags in the order in which Redis prints them: the classes, and then the two kinds of channels.
const LETTERS: &[u8] = b"g$lshzxetdKE";

/// The bits of all classes, for which `A` stands.
const CLASSES: u16 = (1 << (LETTERS.len() - 2)) - 1;

/// A set of flags, with a bit for each of the [`LETTERS`]. The default disables notifications.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Flags(u16);

impl Flags {
    /// Parses the setting, or returns the error of `CONFIG SET`.
    pub(crate) fn parse(text: &[u8]) -> Result<Flags, Reply> {
        let bits = text.iter().try_fold(0, |bits, letter| match letter {
            b'A' => Ok(bits | CLASSES),
            b'm' | b'n' => Err("TinyKV does not support the event classes 'm' and 'n'"),
            _ if LETTERS.contains(letter) => Ok(bits | bit(*letter)),
            _ => Err("Invalid event class character. Use 'Ag$lshzxeKEtmdn'."),
        });
        bits.map(Flags).map_err(|why| {
            Reply::error(format!(
                "CONFIG SET failed (possibly related to argument '{SETTING}') - {why}"
            ))
        })
    }

    /// Returns whether any event can be sent. Nothing is evicted (`e`), and there are no modules (`d`).
    pub(super) fn is_enabled(self) -> bool {
        (self.has_keyspace() || self.has_keyevent())
            && self.0 & CLASSES & !(bit(b'e') | bit(b'd')) != 0
    }

    pub(super) fn has_keyspace(self) -> bool {
        self.has(b'K')
    }

    pub(super) fn has_keyevent(self) -> bool {
        self.has(b'E')
    }

    /// Returns whether the class of an event is selected.
    pub(super) fn selects(self, event: &str) -> bool {
        self.has(match event.as_bytes() {
            b"expired" => b'x',
            b"set" | b"setrange" | b"setbit" | b"append" | b"incrby" | b"incrbyfloat"
            | b"pfadd" => b'$',
            b"rpush" | b"rpop" | b"sortstore" => b'l',
            b"georadiusstore" | b"geosearchstore" => b'z',
            [class @ (b'l' | b's' | b'h' | b'z'), ..] => *class,
            [b'x', ..] => b't',
            _ => b'g',
        })
    }

    fn has(self, letter: u8) -> bool {
        self.0 & bit(letter) != 0
    }
}

/// Prints the form that `CONFIG GET` returns.
impl fmt::Display for Flags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0 & CLASSES == CLASSES {
            return write!(f, "A{}", Flags(self.0 & !CLASSES));
        }
        let mut letters = LETTERS.iter().filter(|letter| self.has(**letter));
        letters.try_for_each(|letter| f.write_char(char::from(*letter)))
    }
}

fn bit(letter: u8) -> u16 {
    1 << LETTERS
        .iter()
        .position(|it| *it == letter)
        .expect("the letter is a flag")
}
