//! Parses the arguments that several commands have in common.

use std::ops::Range;

use bytes::Bytes;
use tinykv_keys::Database;

use crate::failure::{Failure, Outcome, SYNTAX, ensure, error, error_with_code, syntax_error};
use crate::number;
use crate::reply::Reply;

pub(super) const NOT_AN_INTEGER: &str = "value is not an integer or out of range";
pub(super) const NOT_A_FLOAT: &str = "value is not a valid float";

/// Maximum number of a word's bytes that an error shows. Every keyword is shorter.
const EXCERPT_BYTES_MAX: usize = 128;

/// The words of a command that have not been parsed yet.
pub(crate) struct Options<'a>(pub(crate) &'a [Bytes]);

impl<'a> Options<'a> {
    /// Takes the name of an option, in lowercase.
    pub(super) fn name(&mut self) -> Option<String> {
        self.0.split_off_first().map(|word| keyword(word))
    }

    /// Takes an argument of an option.
    pub(crate) fn value(&mut self) -> Outcome<&'a Bytes> {
        self.0.split_off_first().ok_or_else(syntax_error)
    }
}

/// Returns a word in lowercase, for comparison with keywords.
pub(crate) fn keyword(word: &[u8]) -> String {
    let mut keyword = excerpt(word);
    keyword.make_ascii_lowercase();
    keyword
}

/// Returns the beginning of a word, for an error.
pub(crate) fn excerpt(word: &[u8]) -> String {
    String::from_utf8_lossy(&word[..word.len().min(EXCERPT_BYTES_MAX)]).into_owned()
}

pub(super) fn parse_integer(word: &[u8]) -> Outcome<i64> {
    parse_integer_or(word, NOT_AN_INTEGER)
}

pub(crate) fn parse_integer_or(word: &[u8], message: &str) -> Outcome<i64> {
    number::parse(word).ok_or_else(|| error(message))
}

/// Parses an integer that can be negated.
pub(super) fn negatable_integer(word: &[u8]) -> Outcome<i64> {
    let number = parse_integer(word)?;
    ensure(
        number != i64::MIN,
        "value is out of range, value must between -9223372036854775807 and 9223372036854775807",
    )?;
    Ok(number)
}

/// Parses an integer with a lower bound. Both kinds of failure have the same message.
pub(super) fn integer_at_least(word: &[u8], least: u8, message: &str) -> Outcome<u64> {
    let number = parse_integer_or(word, message)?;
    ensure(number >= least.into(), message)?;
    Ok(number.unsigned_abs())
}

/// Parses the optional count after the key of a pop.
pub(super) fn pop_count(words: &[Bytes]) -> Outcome<Option<u64>> {
    ensure(words.len() <= 3, SYNTAX)?;
    words
        .get(2)
        .map(|word| integer_at_least(word, 0, "value is out of range, must be positive"))
        .transpose()
}

pub(super) fn parse_float_or(word: &[u8], message: &str) -> Outcome<f64> {
    number::parse_float(word).ok_or_else(|| error(message))
}

pub(super) fn parse_database(word: &[u8]) -> Outcome<Database> {
    let number = parse_integer(word)?;
    ensure(
        i32::try_from(number).is_ok(),
        "value is out of range, value must between -2147483648 and 2147483647",
    )?;
    Database::new(number).ok_or_else(|| error("DB index is out of range"))
}

/// Converts inclusive indexes, of which negative ones count from the end, to positions below `len`.
pub(super) fn resolve_index_range(first: i64, last: i64, len: u64) -> Range<u64> {
    let len = len as i64;
    let resolve = |index: i64| if index < 0 { index + len } else { index };
    let start = resolve(first).clamp(0, len);
    start as u64..resolve(last).saturating_add(1).clamp(start, len) as u64
}

/// Returns the words from index `from` on as one or more pairs.
pub(super) fn pairs(words: &[Bytes], from: usize) -> Outcome<&[[Bytes; 2]]> {
    match words[from..].as_chunks() {
        (pairs @ [_, ..], []) => Ok(pairs),
        _ => Err(wrong_arity(words)),
    }
}

pub(super) fn wrong_arity(words: &[Bytes]) -> Box<Failure> {
    error_with_code(&super::wrong_arity(&keyword(&words[0])))
}

/// Builds the reply to a `HELP` subcommand.
pub(crate) fn help(words: &[Bytes], lines: &[&'static str]) -> Reply {
    let name = excerpt(&words[0]).to_ascii_uppercase();
    let mut replies = vec![Reply::Simple(
        format!("{name} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:").into(),
    )];
    for line in lines.iter().chain(&["HELP", "    Print this help."]) {
        replies.push(Reply::simple(line));
    }
    Reply::Array(replies)
}

/// Converts a limit for which 0 means none.
pub(super) fn zero_as_unlimited(limit: u64) -> u64 {
    if limit == 0 { u64::MAX } else { limit }
}
