//! `cjson.decode`.

use super::{DEPTH_MAX, Setting, require_one_argument};
use crate::number;
use crate::vm::frame::Frame;
use crate::vm::{Error, Result};

/// A token. The value of a string or another scalar is on the stack.
#[derive(Clone, Copy, PartialEq)]
enum Token {
    Punctuation(u8),
    String,
    /// A number, a Boolean or `null`, with its name in errors.
    Scalar(&'static str),
    End,
    Invalid(&'static str),
}

struct Decoder<'a> {
    text: &'a [u8],
    /// The current token.
    token: Token,
    /// The offset of the current token, or of the mistake in it.
    start: usize,
    /// The offset after the current token.
    at: usize,
    depth_max: i32,
    allows_invalid_numbers: bool,
}

pub(super) fn decode(frame: &mut Frame<'_>) -> Result<usize> {
    require_one_argument(frame)?;
    let text = frame.text(1)?;
    if matches!(*text, [0, _, ..] | [_, 0, ..]) {
        return Err(Error::new("JSON parser does not support UTF-16 or UTF-32"));
    }
    frame.spend(2 * text.len())?;
    let mut decoder = Decoder {
        text: &text,
        token: Token::End,
        start: 0,
        at: 0,
        depth_max: Setting::DecodeDepth.get(frame)?.min(DEPTH_MAX),
        allows_invalid_numbers: Setting::DecodeInvalid.get(frame)? == 1,
    };
    decoder.advance(frame)?;
    decoder.value(frame, 1)?;
    decoder.advance(frame)?;
    decoder.require(Token::End, "the end")?;
    Ok(1)
}

impl Decoder<'_> {
    /// Leaves the value that starts with the current token on the stack.
    fn value(&mut self, frame: &mut Frame<'_>, depth: i32) -> Result<()> {
        let closer = match self.token {
            Token::String | Token::Scalar(_) => return Ok(()),
            Token::Punctuation(b'[') => b']',
            Token::Punctuation(b'{') => b'}',
            _ => return Err(self.unexpected("value")),
        };
        self.open(frame, depth)?;
        let mut count = 0;
        while self.next_member(frame, closer, count)? {
            count += 1;
            self.value(frame, depth + 1)?;
            if closer == b']' {
                frame.set_item(-2, count)?;
            } else {
                frame.set(-3)?;
            }
        }
        Ok(())
    }

    fn open(&self, frame: &Frame<'_>, depth: i32) -> Result<()> {
        if depth > self.depth_max {
            let at = self.at;
            return Err(Error::new(&format!(
                "Found too many nested data structures ({depth}) at character {at}"
            )));
        }
        frame.push_table()
    }

    /// Moves to the value that follows `count` members, and pushes its key if it has one. Returns `false`
    /// at the closing bracket.
    fn next_member(&mut self, frame: &Frame<'_>, closer: u8, count: i32) -> Result<bool> {
        self.advance(frame)?;
        if self.token == Token::Punctuation(closer) {
            return Ok(false);
        }
        if count > 0 {
            let expected = if closer == b']' {
                "comma or array end"
            } else {
                "comma or object end"
            };
            self.require(Token::Punctuation(b','), expected)?;
            self.advance(frame)?;
        }
        if closer == b'}' {
            self.require(Token::String, "object key string")?;
            self.advance(frame)?;
            self.require(Token::Punctuation(b':'), "colon")?;
            self.advance(frame)?;
        }
        Ok(true)
    }

    fn advance(&mut self, frame: &Frame<'_>) -> Result<()> {
        while matches!(self.text.get(self.at), Some(b' ' | b'\t' | b'\n' | b'\r')) {
            self.at += 1;
        }
        self.start = self.at;
        let rest = &self.text[self.at..];
        let (token, length) = match rest {
            [] | [0, ..] => (Token::End, 0),
            [byte @ (b'{' | b'}' | b'[' | b']' | b',' | b':'), ..] => {
                (Token::Punctuation(*byte), 1)
            }
            [b'"', ..] => (self.string(frame)?, 0),
            _ if rest.starts_with(b"true") || rest.starts_with(b"false") => {
                frame.push_boolean(rest[0] == b't')?;
                (
                    Token::Scalar("T_BOOLEAN"),
                    if rest[0] == b't' { 4 } else { 5 },
                )
            }
            _ if rest.starts_with(b"null") => {
                frame.push_null()?;
                (Token::Scalar("T_NULL"), 4)
            }
            [b'-' | b'0'..=b'9', ..] => self.number(frame, rest)?,
            _ if self.allows_invalid_numbers && is_invalid_number(rest) => {
                self.number(frame, rest)?
            }
            _ => (Token::Invalid("invalid token"), 0),
        };
        self.token = token;
        self.at += length;
        Ok(())
    }

    fn number(&self, frame: &Frame<'_>, rest: &[u8]) -> Result<(Token, usize)> {
        let may_belong = |byte: &&u8| byte.is_ascii_alphanumeric() || b"+-.".contains(byte);
        let word = &rest[..rest.iter().take_while(may_belong).count()];
        frame.spend(100 + 4 * word.len())?;
        match number::parse_prefix(word) {
            Some((number, length)) if self.allows_invalid_numbers || !is_invalid_number(word) => {
                frame.push_number(number)?;
                Ok((Token::Scalar("T_NUMBER"), length))
            }
            _ => Ok((Token::Invalid("invalid number"), 0)),
        }
    }

    /// Pushes a string and moves past it.
    fn string(&mut self, frame: &Frame<'_>) -> Result<Token> {
        let mut out = Vec::new();
        self.at += 1;
        let mistake = loop {
            let rest = &self.text[self.at..];
            let plain = rest
                .iter()
                .position(|byte| matches!(byte, b'"' | b'\\' | 0));
            let (plain, rest) = rest.split_at(plain.unwrap_or(rest.len()));
            frame.append(&mut out, plain)?;
            self.at += plain.len();
            let (character, length) = match rest {
                [] | [0, ..] => break "unexpected end of string",
                [b'"', ..] => {
                    self.at += 1;
                    frame.push_buffer(out)?;
                    return Ok(Token::String);
                }
                [_, byte @ (b'"' | b'/' | b'\\'), ..] => (char::from(*byte), 2),
                [_, b'b', ..] => ('\x08', 2),
                [_, b't', ..] => ('\t', 2),
                [_, b'n', ..] => ('\n', 2),
                [_, b'f', ..] => ('\x0c', 2),
                [_, b'r', ..] => ('\r', 2),
                [_, b'u', ..] => {
                    match char::decode_utf16(rest.chunks(6).map_while(code_unit)).next() {
                        Some(Ok(character)) => (character, 6 * character.len_utf16()),
                        _ => break "invalid unicode escape code",
                    }
                }
                _ => break "invalid escape code",
            };
            frame.append(&mut out, character.encode_utf8(&mut [0; 4]).as_bytes())?;
            self.at += length;
        };
        self.start = self.at;
        Ok(Token::Invalid(mistake))
    }

    fn require(&self, token: Token, name: &str) -> Result<()> {
        if self.token == token {
            Ok(())
        } else {
            Err(self.unexpected(name))
        }
    }

    fn unexpected(&self, expected: &str) -> Error {
        let found = match self.token {
            Token::Punctuation(b'{') => "T_OBJ_BEGIN",
            Token::Punctuation(b'}') => "T_OBJ_END",
            Token::Punctuation(b'[') => "T_ARR_BEGIN",
            Token::Punctuation(b']') => "T_ARR_END",
            Token::Punctuation(b':') => "T_COLON",
            Token::Punctuation(_) => "T_COMMA",
            Token::String => "T_STRING",
            Token::End => "T_END",
            Token::Scalar(name) | Token::Invalid(name) => name,
        };
        let position = self.start + 1;
        Error::new(&format!(
            "Expected {expected} but found {found} at character {position}"
        ))
    }
}

/// Parses `\uXXXX`.
fn code_unit(escape: &[u8]) -> Option<u16> {
    let digits = escape.strip_prefix(b"\\u")?.get(..4)?;
    digits.iter().try_fold(0, |unit, &digit| {
        Some(unit << 4 | char::from(digit).to_digit(16)? as u16)
    })
}

/// Returns whether `text` starts like a number that C accepts and JSON does not.
fn is_invalid_number(text: &[u8]) -> bool {
    let unsigned = text.strip_prefix(b"-").unwrap_or(text);
    let word = unsigned.get(..3).unwrap_or_default();
    text.starts_with(b"+")
        || matches!(unsigned, [b'0', b'x' | b'X' | b'0'..=b'9', ..])
        || word.eq_ignore_ascii_case(b"inf")
        || word.eq_ignore_ascii_case(b"nan")
}
