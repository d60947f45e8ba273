//! An incremental parser for Redis's request protocol, with size limits and no I/O.
//!
//! A request is an array of bulk strings (`*2\r\n$3\r\nGET\r\n$1\r\na\r\n`) or, for telnet users,
//! one line of words. Input may be split at any byte, and each byte is examined once. Memory is
//! allocated only for bytes that have arrived, never for an announced length. Each argument gets
//! its own allocation, so that a key does not keep the surrounding bytes alive.
//!
//! A protocol violation is reported with Redis's message, if it has one, and closes the connection
//! because the remaining input cannot be parsed. The parser is stricter than Redis in two respects:
//! an argument must be followed by CR LF, and a connection must not begin like a browser's. A command
//! that is merely too long is skipped without being buffered, and then rejected.

use std::borrow::Cow;

use bytes::Bytes;
use tinykv_keys::VALUE_BYTES_MAX;
use tinykv_types::number;

use super::inline;

/// Maximum length in bytes of a line: a length, a count or a whole inline request.
pub(crate) const LINE_BYTES_MAX: usize = 64 << 10;

/// Maximum number of arguments in a command or a transaction, including the names. Stores with little
/// memory accept fewer.
pub(crate) const ARGUMENTS_MAX: usize = 2_000_000;

/// Maximum number of arguments that can be skipped. Announcing more is a protocol error.
const SKIPPED_ARGUMENTS_MAX: usize = 1 << 28;

/// Maximum length of an argument in bytes, equal to the maximum size of a value.
pub(crate) const ARGUMENT_BYTES_MAX: usize = VALUE_BYTES_MAX;

/// Maximum length of an argument that can be skipped. As in Redis, announcing a longer one is a
/// protocol error.
const SKIPPED_BYTES_MAX: usize = 512 << 20;

/// Maximum total length of a command's arguments in bytes.
pub(crate) const COMMAND_BYTES_MAX: usize = 32 << 20;

/// The memory of an argument beside its bytes: its places in the parsed and in the planned command, and
/// the reference count that they share.
pub(crate) const ARGUMENT_COST_BYTES: usize = 96;

/// Maximum number of argument slots reserved before the first argument arrives.
const RESERVED_ARGUMENTS_MAX: usize = 8;

/// Maximum length in bytes of a command name that is kept for the next command.
const KEPT_NAME_BYTES_MAX: usize = 32;

/// The reason a request was rejected. Most variants also end the connection. The messages match
/// Redis's wherever it has one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ProtocolError {
    /// The count after `*` is not a number or is too large.
    #[error("Protocol error: invalid multibulk length")]
    Count,
    /// The length after `$` is not a number, is negative or is too large.
    #[error("Protocol error: invalid bulk length")]
    Length,
    /// An argument does not start with `$`.
    #[error("Protocol error: expected '$', got '{}'", .0.escape_ascii())]
    NoDollar(u8),
    /// A line exceeds the length limit.
    #[error("Protocol error: too big {0}")]
    LineTooLong(&'static str),
    /// A quote is unclosed, or a closing quote is followed by anything but whitespace.
    #[error("Protocol error: unbalanced quotes in request")]
    Quotes,
    /// The command exceeds [`COMMAND_BYTES_MAX`]. The connection stays open.
    #[error("the command takes more than {COMMAND_BYTES_MAX} bytes; send it in parts")]
    CommandTooLong,
    /// The command has more arguments than the parser's limit. The connection stays open.
    #[error(
        "the command has {count} arguments, and this store's --memory allows {count_max}; send it in parts"
    )]
    TooManyArguments { count: usize, count_max: usize },
    /// The command was [abandoned](RequestParser::abandon_command). The connection stays open.
    #[error("the commands of all connections together take too much memory")]
    NoMemory,
    /// An argument exceeds [`ARGUMENT_BYTES_MAX`]. The connection stays open.
    #[error("the value has {0} bytes, {ARGUMENT_BYTES_MAX} are allowed")]
    ArgumentTooLong(usize),
    /// An argument is not followed by CR LF.
    #[error("Protocol error: expected CR LF behind an argument")]
    NoLineEnd,
    /// The connection begins with HTTP, TLS or another binary protocol.
    #[error("Protocol error: this port serves Redis's protocol, and the client speaks HTTP or TLS")]
    OtherProtocol,
}

impl ProtocolError {
    /// Returns whether parsing can continue with the next command.
    pub(crate) fn is_recoverable(&self) -> bool {
        matches!(
            self,
            ProtocolError::CommandTooLong
                | ProtocolError::TooManyArguments { .. }
                | ProtocolError::NoMemory
                | ProtocolError::ArgumentTooLong(_)
        )
    }
}

/// The parser state, including the partially received command.
#[derive(Debug)]
pub(crate) struct RequestParser {
    state: State,
    /// The number of arguments above which a command is skipped.
    arguments_max: usize,
    /// The partially received line.
    line: Vec<u8>,
    /// The completed arguments.
    arguments: Vec<Bytes>,
    /// The name of an earlier command, which is reused if a command has the same one.
    name: Option<Bytes>,
    /// Total size of the completed arguments.
    finished: usize,
    /// The announced lengths of the completed and current arguments; see [`COMMAND_BYTES_MAX`].
    announced: usize,
    /// The reason the current command is being skipped, if it is.
    refusal: Option<ProtocolError>,
}

#[derive(Debug)]
enum State {
    /// Before the first byte of the connection.
    Start,
    /// Before the first byte of a later command.
    Between,
    /// In an inline request.
    Inline {
        /// Whether the connection begins with this line.
        is_first: bool,
    },
    /// In the count line, after `*`.
    Count,
    /// In the line that begins with `$`.
    Length {
        /// Number of remaining arguments, including this one.
        left: usize,
    },
    /// In an argument.
    Argument {
        /// Number of remaining arguments, including this one.
        left: usize,
        /// The bytes received so far.
        data: Vec<u8>,
        /// The argument's announced length.
        length: usize,
    },
    /// In an argument that is being skipped.
    Skipping {
        /// Number of remaining arguments, including this one.
        left: usize,
        /// Number of bytes left to skip.
        bytes: usize,
    },
    /// In the CR LF after an argument.
    End {
        /// Number of arguments remaining after this one.
        left: usize,
        /// Whether the CR has been seen.
        cr: bool,
    },
    /// After a fatal protocol error.
    Broken(ProtocolError),
}

impl Default for RequestParser {
    fn default() -> RequestParser {
        RequestParser::new(ARGUMENTS_MAX)
    }
}

impl RequestParser {
    /// Creates a parser that refuses commands with more than `arguments_max` arguments.
    pub(crate) fn new(arguments_max: usize) -> RequestParser {
        RequestParser {
            state: State::Start,
            arguments_max,
            line: Vec::new(),
            arguments: Vec::new(),
            name: None,
            finished: 0,
            announced: 0,
            refusal: None,
        }
    }

    /// Consumes bytes from the front of `input` until a command is complete, and returns its
    /// arguments (at least one). Returns `None` if all input was consumed and more is needed. After
    /// an error that is not [passed](ProtocolError::is_recoverable), every call returns the same error.
    pub(crate) fn next(&mut self, input: &mut &[u8]) -> Result<Option<Vec<Bytes>>, ProtocolError> {
        while !input.is_empty() {
            match self.step(input) {
                Ok(None) => {}
                Ok(Some(command)) => {
                    (self.announced, self.finished) = (0, 0);
                    return Ok(Some(command));
                }
                Err(error) => {
                    let state = if error.is_recoverable() {
                        State::Between
                    } else {
                        State::Broken(error.clone())
                    };
                    *self = RequestParser {
                        state,
                        ..RequestParser::new(self.arguments_max)
                    };
                    return Err(error);
                }
            }
        }
        Ok(None)
    }

    /// Takes back the command that [`RequestParser::next`] has just returned, so that the next one can
    /// reuse its list and its name. Large ones are freed.
    pub(crate) fn recycle(&mut self, mut command: Vec<Bytes>) {
        let name = command.drain(..).next();
        self.name = name.filter(|name| name.len() <= KEPT_NAME_BYTES_MAX);
        if command.capacity() <= RESERVED_ARGUMENTS_MAX && self.arguments.is_empty() {
            self.arguments = command;
        }
    }

    /// Frees the incomplete command. Its remainder is skipped, and it is then refused.
    pub(crate) fn abandon_command(&mut self) {
        match &self.state {
            State::Argument { left, data, length } => {
                self.state = State::Skipping {
                    left: *left,
                    bytes: length - data.len(),
                };
            }
            State::Length { .. } | State::Skipping { .. } | State::End { .. } => {}
            _ => return,
        }
        (self.arguments, self.finished) = (Vec::new(), 0);
        self.refusal.get_or_insert(ProtocolError::NoMemory);
    }

    /// Returns the memory of the incomplete command, with what its arguments will need once it is planned.
    pub(crate) fn buffered_bytes(&self) -> usize {
        let in_progress = match &self.state {
            State::Argument { data, .. } => data.capacity(),
            _ => 0,
        };
        let list = self.arguments.capacity() * size_of::<Bytes>();
        let overhead = list.max(self.arguments.len() * ARGUMENT_COST_BYTES);
        self.finished + in_progress + self.line.capacity() + overhead
    }

    fn step(&mut self, input: &mut &[u8]) -> Result<Option<Vec<Bytes>>, ProtocolError> {
        match &mut self.state {
            State::Start | State::Between => {
                self.state = match input.first() {
                    Some(b'*') => {
                        *input = &input[1..];
                        State::Count
                    }
                    _ => State::Inline {
                        is_first: matches!(self.state, State::Start),
                    },
                };
                Ok(None)
            }
            State::Inline { is_first } => match take_line(&mut self.line, input, "inline request")?
            {
                None => Ok(None),
                Some(line) if *is_first && is_other_protocol(&line) => {
                    Err(ProtocolError::OtherProtocol)
                }
                Some(line) => {
                    self.state = State::Between;
                    let words = inline::split(&line).ok_or(ProtocolError::Quotes)?;
                    Ok((!words.is_empty()).then_some(words))
                }
            },
            State::Count => match take_line(&mut self.line, input, "mbulk count string")? {
                None => Ok(None),
                Some(line) => self.on_count(&line),
            },
            State::Length { left } => {
                let left = *left;
                match take_line(&mut self.line, input, "bulk count string")? {
                    None => Ok(None),
                    Some(line) => self.on_length(&line, left, input),
                }
            }
            State::Argument { left, data, length } => {
                let taken = input.len().min(*length - data.len());
                grow(data, taken, *length);
                data.extend_from_slice(&input[..taken]);
                *input = &input[taken..];
                if data.len() == *length {
                    let left = *left - 1;
                    self.finished += *length;
                    self.arguments.push(Bytes::from(std::mem::take(data)));
                    self.state = State::End { left, cr: false };
                }
                Ok(None)
            }
            State::Skipping { left, bytes } => {
                let taken = input.len().min(*bytes);
                *bytes -= taken;
                *input = &input[taken..];
                if *bytes == 0 {
                    let left = *left - 1;
                    self.state = State::End { left, cr: false };
                }
                Ok(None)
            }
            State::End { left, cr } => {
                let expected = if *cr { b'\n' } else { b'\r' };
                if input[0] != expected {
                    return Err(ProtocolError::NoLineEnd);
                }
                *input = &input[1..];
                match (*cr, *left) {
                    (false, _) => *cr = true,
                    (true, 0) => {
                        self.state = State::Between;
                        return match self.refusal.take() {
                            Some(refusal) => Err(refusal),
                            None => Ok(Some(std::mem::take(&mut self.arguments))),
                        };
                    }
                    (true, left) => self.state = State::Length { left },
                }
                Ok(None)
            }
            State::Broken(error) => Err(error.clone()),
        }
    }

    fn on_count(&mut self, line: &[u8]) -> Result<Option<Vec<Bytes>>, ProtocolError> {
        let count = number::parse(line).ok_or(ProtocolError::Count)?;
        let count = usize::try_from(count).unwrap_or(0);
        if count > SKIPPED_ARGUMENTS_MAX {
            return Err(ProtocolError::Count);
        }
        if count > self.arguments_max {
            let count_max = self.arguments_max;
            self.refusal = Some(ProtocolError::TooManyArguments { count, count_max });
        }
        self.state = match count {
            // An empty array is ignored, as in Redis.
            0 => State::Between,
            left => {
                self.arguments.reserve(left.min(RESERVED_ARGUMENTS_MAX));
                State::Length { left }
            }
        };
        Ok(None)
    }

    /// Handles an argument's length line. `input` holds the bytes that have arrived after that line.
    fn on_length(
        &mut self,
        line: &[u8],
        left: usize,
        input: &mut &[u8],
    ) -> Result<Option<Vec<Bytes>>, ProtocolError> {
        let Some((b'$', digits)) = line.split_first() else {
            return Err(ProtocolError::NoDollar(*line.first().unwrap_or(&b'\r')));
        };
        let length = number::parse(digits).and_then(|length| usize::try_from(length).ok());
        let length = length
            .filter(|length| *length <= SKIPPED_BYTES_MAX)
            .ok_or(ProtocolError::Length)?;
        self.announced = self.announced.saturating_add(length);
        if self.refusal.is_none() {
            self.refusal = match (
                length > ARGUMENT_BYTES_MAX,
                self.announced > COMMAND_BYTES_MAX,
            ) {
                (true, _) => Some(ProtocolError::ArgumentTooLong(length)),
                (false, true) => Some(ProtocolError::CommandTooLong),
                (false, false) => None,
            };
        }
        let is_passed = self.refusal.is_some();
        if is_passed {
            (self.arguments, self.finished) = (Vec::new(), 0);
        }
        if length == 0 {
            if !is_passed {
                self.arguments.push(Bytes::new());
            }
            self.state = State::End {
                left: left - 1,
                cr: false,
            };
            return Ok(None);
        }
        if is_passed {
            let bytes = length;
            self.state = State::Skipping { left, bytes };
            return Ok(None);
        }
        let is_next = |name: &mut Bytes| name.len() == length && input.starts_with(name);
        if let Some(name) = self.name.take_if(is_next) {
            *input = &input[length..];
            self.finished += length;
            self.arguments.push(name);
            self.state = State::End {
                left: left - 1,
                cr: false,
            };
            return Ok(None);
        }
        self.state = State::Argument {
            left,
            data: Vec::with_capacity(length.min(input.len())),
            length,
        };
        Ok(None)
    }
}

/// Consumes a line from the front of `input`, continuing any partial line in `line`. Returns the
/// complete line without its LF or CR LF. A line that arrives in one piece is not copied.
fn take_line<'a>(
    line: &mut Vec<u8>,
    input: &mut &'a [u8],
    what: &'static str,
) -> Result<Option<Cow<'a, [u8]>>, ProtocolError> {
    let end = input.iter().position(|byte| *byte == b'\n');
    let taken = end.unwrap_or(input.len());
    if line.len() + taken > LINE_BYTES_MAX {
        return Err(ProtocolError::LineTooLong(what));
    }
    let piece;
    (piece, *input) = input.split_at(taken);
    if end.is_none() {
        line.extend_from_slice(piece);
        return Ok(None);
    }
    *input = &input[1..];
    if line.is_empty() {
        return Ok(Some(piece.strip_suffix(b"\r").unwrap_or(piece).into()));
    }
    line.extend_from_slice(piece);
    if line.last() == Some(&b'\r') {
        line.pop();
    }
    Ok(Some(std::mem::take(line).into()))
}

/// Reserves room for `more` bytes by doubling the capacity, but never beyond the final `length`.
fn grow(data: &mut Vec<u8>, more: usize, length: usize) {
    if data.capacity() - data.len() < more {
        let wanted = (2 * data.capacity()).max(data.len() + more).min(length);
        data.reserve_exact(wanted - data.len());
    }
}

/// Returns whether a connection's first line can be a browser's. A web page chooses the method and the
/// path of HTTP's request line, and can place lines of its own in HTTP/2's frames or in a TLS handshake.
/// All of those would run as commands.
fn is_other_protocol(line: &[u8]) -> bool {
    let words: Vec<&[u8]> = line.splitn(4, |byte| *byte == b' ').collect();
    let is_http =
        matches!(words[..], [_, [b'/' | b'*', ..], version] if version.starts_with(b"HTTP/"));
    let is_binary = line
        .first()
        .is_some_and(|it| it.is_ascii_control() && !it.is_ascii_whitespace());
    is_http || is_binary
}

#[cfg(test)]
mod tests;
