//! Matches Lua's patterns, and charges each step.
//!
//! The matcher does not recurse. It keeps one choice for each repetition that it has passed. A pattern has
//! no alternatives, so backtracking never has to undo a capture: the next attempt overwrites it.

use std::ops::Range;

use crate::convert::until_nul;
use crate::vm::frame::Frame;
use crate::vm::{Error, Result};

const CAPTURES_MAX: usize = 32;

const STEP_WORK: usize = 6;

/// A part of a match.
#[derive(Clone)]
pub(super) enum Capture {
    Text(Range<usize>),
    /// The offset of `()`.
    Position(usize),
}

/// A parsed pattern and the state of its latest match.
pub(super) struct Matcher<'a> {
    pub(super) subject: &'a [u8],
    items: Vec<Item<'a>>,
    pub(super) captures: Vec<Capture>,
    choices: Vec<Choice<'a>>,
}

#[derive(Clone, Copy)]
enum Item<'a> {
    One(Class<'a>),
    /// The longest run of `min` to `max` bytes.
    Greedy {
        class: Class<'a>,
        min: usize,
        max: usize,
    },
    /// The shortest run.
    Lazy(Class<'a>),
    Open(usize),
    Close(usize),
    Position(usize),
    Backreference(usize),
    Balanced(u8, u8),
    Frontier(Class<'a>),
    End,
    /// A mistake. Lua reports it only if a match gets this far.
    Invalid(&'static str),
}

#[derive(Clone, Copy)]
enum Class<'a> {
    Any,
    Byte(u8),
    /// The byte after `%`.
    Escape(u8),
    /// The text between `[` and `]`.
    Set(&'a [u8]),
}

/// A repetition that can be tried with another length.
struct Choice<'a> {
    /// The item after the repetition.
    next: usize,
    /// The offset at which the latest attempt continued.
    at: usize,
    retry: Retry<'a>,
}

enum Retry<'a> {
    Shorter { at_min: usize },
    Longer(Class<'a>),
}

impl<'a> Matcher<'a> {
    /// Parses a pattern, in which `^` has no special meaning.
    pub(super) fn new(frame: &Frame<'_>, subject: &'a [u8], pattern: &'a [u8]) -> Result<Self> {
        frame.spend(100 + 2 * pattern.len())?;
        let mut matcher = Matcher {
            subject,
            items: Vec::new(),
            captures: Vec::new(),
            choices: Vec::new(),
        };
        let (mut rest, mut open) = (until_nul(pattern), Vec::new());
        while !rest.is_empty() {
            frame.hold(size_of::<Item<'_>>() + size_of::<Choice<'_>>())?;
            let item;
            (item, rest) = matcher
                .parse_item(rest, &mut open)
                .unwrap_or_else(|error| (Item::Invalid(error), b""));
            matcher.items.push(item);
        }
        if !open.is_empty() {
            matcher.items.push(Item::Invalid("unfinished capture"));
        }
        Ok(matcher)
    }

    /// Returns the first item and the rest. `open` lists the captures that are not closed yet.
    fn parse_item(
        &mut self,
        text: &'a [u8],
        open: &mut Vec<usize>,
    ) -> Result<(Item<'a>, &'a [u8]), &'static str> {
        let count = self.captures.len();
        Ok(match text {
            [b'(', ..] if count == CAPTURES_MAX => return Err("too many captures"),
            [b'(', b')', rest @ ..] => {
                self.captures.push(Capture::Position(0));
                (Item::Position(count), rest)
            }
            [b'(', rest @ ..] => {
                self.captures.push(Capture::Text(0..0));
                open.push(count);
                (Item::Open(count), rest)
            }
            [b')', rest @ ..] => (
                Item::Close(open.pop().ok_or("invalid pattern capture")?),
                rest,
            ),
            [b'$'] => (Item::End, b""),
            [b'%', b'b', left, right, rest @ ..] => (Item::Balanced(*left, *right), rest),
            [b'%', b'b', ..] => return Err("unbalanced pattern"),
            [b'%', b'f', b'[', ..] => {
                let (class, rest) = Class::parse(&text[2..])?;
                (Item::Frontier(class), rest)
            }
            [b'%', b'f', ..] => return Err("missing '[' after '%f' in pattern"),
            [b'%', digit @ b'0'..=b'9', rest @ ..] => {
                let index = usize::from(digit.wrapping_sub(b'1'));
                if index >= count || open.contains(&index) {
                    return Err("invalid capture index");
                }
                (Item::Backreference(index), rest)
            }
            _ => {
                let (class, rest) = Class::parse(text)?;
                let greedy = |min, max| Item::Greedy { class, min, max };
                match rest {
                    [b'?', rest @ ..] => (greedy(0, 1), rest),
                    [b'*', rest @ ..] => (greedy(0, usize::MAX), rest),
                    [b'+', rest @ ..] => (greedy(1, usize::MAX), rest),
                    [b'-', rest @ ..] => (Item::Lazy(class), rest),
                    _ => (Item::One(class), rest),
                }
            }
        })
    }

    /// Returns the first match that begins at one of `starts`.
    pub(super) fn find(
        &mut self,
        frame: &Frame<'_>,
        starts: Range<usize>,
    ) -> Result<Option<Range<usize>>> {
        self.choices.clear();
        for start in starts {
            let mut state = Some((0, start));
            while let Some((next, at)) = state {
                frame.spend(STEP_WORK)?;
                if next == self.items.len() {
                    return Ok(Some(start..at));
                }
                state = match self.step(frame, next, at)? {
                    Some(at) => Some((next + 1, at)),
                    None => self.backtrack(frame)?,
                };
            }
        }
        Ok(None)
    }

    /// Matches one item at an offset, and returns the offset after it.
    fn step(&mut self, frame: &Frame<'_>, item: usize, at: usize) -> Result<Option<usize>> {
        let (next, rest) = (item + 1, &self.subject[at..]);
        match self.items[item] {
            Item::One(class) => return Ok(class.accepts(frame, rest.first())?.then_some(at + 1)),
            Item::Greedy { class, min, max } => {
                let mut length = 0;
                while length < max && class.accepts(frame, rest.get(length))? {
                    length += 1;
                }
                if length > min {
                    let retry = Retry::Shorter { at_min: at + min };
                    self.choices.push(Choice {
                        next,
                        at: at + length,
                        retry,
                    });
                }
                return Ok((length >= min).then_some(at + length));
            }
            Item::Lazy(class) => self.choices.push(Choice {
                next,
                at,
                retry: Retry::Longer(class),
            }),
            Item::Open(index) => self.captures[index] = Capture::Text(at..at),
            Item::Position(index) => self.captures[index] = Capture::Position(at),
            Item::Close(index) => {
                if let Capture::Text(range) = &mut self.captures[index] {
                    range.end = at;
                }
            }
            Item::Backreference(index) => {
                let Capture::Text(range) = &self.captures[index] else {
                    return Ok(None);
                };
                frame.spend(range.len() / 8)?;
                return Ok(rest
                    .starts_with(&self.subject[range.clone()])
                    .then_some(at + range.len()));
            }
            Item::Balanced(left, _) if rest.first() != Some(&left) => return Ok(None),
            Item::Balanced(left, right) => {
                let mut depth = 1;
                let inner = rest[1..].iter().position(|&byte| {
                    depth += if byte == right {
                        -1
                    } else {
                        i32::from(byte == left)
                    };
                    depth == 0
                });
                frame.spend(inner.unwrap_or(rest.len()))?;
                return Ok(inner.map(|inner| at + inner + 2));
            }
            Item::Frontier(class) => {
                let is_frontier = !class.accepts(frame, self.subject[..at].last().or(Some(&0)))?
                    && class.accepts(frame, rest.first().or(Some(&0)))?;
                return Ok(is_frontier.then_some(at));
            }
            Item::End => return Ok(rest.is_empty().then_some(at)),
            Item::Invalid(message) => return Err(Error::new(message)),
        }
        Ok(Some(at))
    }

    /// Returns the item and the offset of the next attempt.
    fn backtrack(&mut self, frame: &Frame<'_>) -> Result<Option<(usize, usize)>> {
        while let Some(choice) = self.choices.last_mut() {
            match choice.retry {
                Retry::Shorter { at_min } if choice.at > at_min => choice.at -= 1,
                Retry::Longer(class) if class.accepts(frame, self.subject.get(choice.at))? => {
                    choice.at += 1
                }
                _ => {
                    self.choices.pop();
                    continue;
                }
            }
            return Ok(Some((choice.next, choice.at)));
        }
        Ok(None)
    }
}

impl Class<'_> {
    fn parse(text: &[u8]) -> Result<(Class<'_>, &[u8]), &'static str> {
        match text {
            [] | [b'%'] => Err("malformed pattern (ends with '%')"),
            [b'%', byte, rest @ ..] => Ok((Class::Escape(*byte), rest)),
            [b'.', rest @ ..] => Ok((Class::Any, rest)),
            [b'[', rest @ ..] => {
                // The first member may be `]`.
                let mut end = usize::from(rest.starts_with(b"^"));
                while let Some(&byte) = rest.get(end) {
                    end += if byte == b'%' { 2 } else { 1 };
                    if rest.get(end) == Some(&b']') {
                        return Ok((Class::Set(&rest[..end]), &rest[end + 1..]));
                    }
                }
                Err("malformed pattern (missing ']')")
            }
            [byte, rest @ ..] => Ok((Class::Byte(*byte), rest)),
        }
    }

    fn accepts(self, frame: &Frame<'_>, byte: Option<&u8>) -> Result<bool> {
        let Some(&byte) = byte else { return Ok(false) };
        frame.spend(if let Class::Set(members) = self {
            3 + members.len()
        } else {
            3
        })?;
        Ok(match self {
            Class::Any => true,
            Class::Byte(expected) => byte == expected,
            Class::Escape(letter) => is_in_class(letter, byte),
            Class::Set([b'^', members @ ..]) => !is_in_set(members, byte),
            Class::Set(members) => is_in_set(members, byte),
        })
    }
}

fn is_in_set(mut members: &[u8], byte: u8) -> bool {
    loop {
        let is_member;
        (is_member, members) = match members {
            [] => return false,
            // After a range that ends with `%`, Lua can take the closing bracket as escaped.
            [b'%'] => return byte == b']',
            [b'%', letter, rest @ ..] => (is_in_class(*letter, byte), rest),
            [low, b'-', high, rest @ ..] => ((*low..=*high).contains(&byte), rest),
            [member, rest @ ..] => (*member == byte, rest),
        };
        if is_member {
            return true;
        }
    }
}

fn is_in_class(letter: u8, byte: u8) -> bool {
    let is_member = match letter.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return letter == byte,
    };
    is_member != letter.is_ascii_uppercase()
}
