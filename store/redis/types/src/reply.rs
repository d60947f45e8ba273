//! The replies of commands, and their encoding in RESP2 and RESP3.

use std::borrow::Cow;
use std::fmt::Display;

use bytes::{BufMut, Bytes, BytesMut};

use crate::number::print_float;

/// The protocol version of a connection or of a script's calls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    /// The initial version of every connection.
    #[default]
    Resp2,
    /// The version selected by `HELLO 3`.
    Resp3,
}

impl Protocol {
    /// Returns the version number used in `HELLO`.
    pub fn version(self) -> i64 {
        match self {
            Protocol::Resp2 => 2,
            Protocol::Resp3 => 3,
        }
    }
}

/// The reply to a command. RESP2 encodes the types that it lacks as Redis does.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// A simple string, such as `OK`.
    Simple(Bytes),
    /// An uppercase error code followed by a message, such as `ERR syntax error`.
    Error(Bytes),
    /// A signed integer.
    Integer(i64),
    /// A binary-safe string.
    Bulk(Bytes),
    /// A missing value.
    Null,
    /// A missing array.
    NullArray,
    /// An array.
    Array(Vec<Reply>),
    /// A set; an array in RESP2.
    Set(Vec<Reply>),
    /// A map; a flat array in RESP2.
    Map(Vec<(Reply, Reply)>),
    /// A floating-point number; a string in RESP2.
    Double(f64),
    /// A Boolean; 1 or 0 in RESP2.
    Boolean(bool),
    /// The digits of a large integer; a string in RESP2.
    BigNumber(Bytes),
    /// A format, such as `txt`, and text in it; a string in RESP2.
    Verbatim([u8; 3], Bytes),
    /// A reply that a leader has already encoded. No command returns it.
    Encoded(Bytes),
}

impl Reply {
    /// The simple string `OK`.
    pub const OK: Reply = Reply::simple("OK");
    pub(crate) const EMPTY: Reply = Reply::Array(Vec::new());

    /// Appends the reply's wire encoding to `out`.
    pub fn encode(&self, protocol: Protocol, out: &mut BytesMut) {
        use Protocol::{Resp2, Resp3};
        match (self, protocol) {
            (Reply::Encoded(bytes), _) => out.put_slice(bytes),
            (Reply::Simple(text), _) => put_line(out, b'+', text),
            (Reply::Error(text), _) => put_line(out, b'-', text),
            (Reply::Integer(number), _) => put_number(out, b':', *number),
            (Reply::Bulk(bytes), _)
            | (Reply::BigNumber(bytes) | Reply::Verbatim(_, bytes), Resp2) => {
                put_bulk(out, b'$', bytes)
            }
            (Reply::Null, Resp2) => put_number(out, b'$', -1),
            (Reply::NullArray, Resp2) => put_number(out, b'*', -1),
            (Reply::Null | Reply::NullArray, Resp3) => put_line(out, b'_', b""),
            (Reply::Array(items) | Reply::Set(items), _) => {
                let is_set = matches!((self, protocol), (Reply::Set(_), Resp3));
                put_number(out, if is_set { b'~' } else { b'*' }, items.len() as i64);
                for item in items {
                    item.encode(protocol, out);
                }
            }
            (Reply::Map(pairs), _) => {
                match protocol {
                    Resp2 => put_number(out, b'*', 2 * pairs.len() as i64),
                    Resp3 => put_number(out, b'%', pairs.len() as i64),
                }
                for (key, value) in pairs {
                    key.encode(protocol, out);
                    value.encode(protocol, out);
                }
            }
            (Reply::Double(number), Resp2) => put_bulk(out, b'$', print_float(*number).as_bytes()),
            (Reply::Double(number), Resp3) => put_line(out, b',', print_float(*number).as_bytes()),
            (Reply::Boolean(flag), Resp2) => put_number(out, b':', i64::from(*flag)),
            (Reply::Boolean(flag), Resp3) => put_line(out, b'#', if *flag { b"t" } else { b"f" }),
            (Reply::BigNumber(digits), Resp3) => put_line(out, b'(', digits),
            (Reply::Verbatim(format, text), Resp3) => {
                put_bulk(out, b'=', &[&format[..], b":", text].concat())
            }
        }
    }

    /// Returns the approximate memory of the reply in bytes.
    pub fn size(&self) -> usize {
        const FRAME_BYTES: usize = 32;
        let contents = match self {
            Reply::Error(bytes)
            | Reply::Bulk(bytes)
            | Reply::BigNumber(bytes)
            | Reply::Verbatim(_, bytes)
            | Reply::Encoded(bytes) => bytes.len(),
            Reply::Array(items) | Reply::Set(items) => items.iter().map(Reply::size).sum(),
            Reply::Map(pairs) => pairs.iter().map(|(key, it)| key.size() + it.size()).sum(),
            Reply::Simple(_)
            | Reply::Integer(_)
            | Reply::Null
            | Reply::NullArray
            | Reply::Double(_)
            | Reply::Boolean(_) => 0,
        };
        FRAME_BYTES + contents
    }

    /// Returns an upper bound for the length of the encoding in either protocol.
    pub(crate) fn encoded_len_max(&self) -> usize {
        let header = |len: usize| 4 + len.max(1).ilog10() as usize;
        match self {
            Reply::Simple(bytes)
            | Reply::Error(bytes)
            | Reply::Bulk(bytes)
            | Reply::BigNumber(bytes) => header(bytes.len()) + bytes.len() + 2,
            Reply::Encoded(bytes) => bytes.len(),
            Reply::Verbatim(_, text) => header(text.len() + 4) + text.len() + 6,
            Reply::Null | Reply::NullArray | Reply::Boolean(_) => 5,
            Reply::Integer(_) | Reply::Double(_) => 31,
            Reply::Array(items) | Reply::Set(items) => {
                items.iter().fold(header(items.len()), |len, item| {
                    len + item.encoded_len_max()
                })
            }
            Reply::Map(pairs) => pairs
                .iter()
                .fold(header(2 * pairs.len()), |len, (key, value)| {
                    len + key.encoded_len_max() + value.encoded_len_max()
                }),
        }
    }

    /// Replaces the types that RESP2 lacks.
    pub(crate) fn into_resp2(self) -> Reply {
        match self {
            Reply::Array(items) | Reply::Set(items) => {
                Reply::Array(items.into_iter().map(Reply::into_resp2).collect())
            }
            Reply::Map(pairs) => Reply::pairs(pairs, Protocol::Resp2).into_resp2(),
            Reply::Double(number) => Reply::Bulk(print_float(number).into()),
            Reply::Boolean(flag) => Reply::flag(flag),
            Reply::BigNumber(bytes) | Reply::Verbatim(_, bytes) => Reply::Bulk(bytes),
            reply => reply,
        }
    }

    /// Creates a simple string.
    pub const fn simple(text: &'static str) -> Reply {
        Reply::Simple(Bytes::from_static(text.as_bytes()))
    }

    /// Creates an error with the generic code `ERR`.
    pub fn error(message: impl AsRef<str>) -> Reply {
        Reply::coded_error(format!("ERR {}", message.as_ref()))
    }

    /// Creates an error from text that begins with its code.
    pub fn coded_error(text: impl Into<Bytes>) -> Reply {
        Reply::Error(text.into())
    }

    /// Returns the code and the message of an error that is not encoded yet.
    pub fn error_text(&self) -> Option<Cow<'_, str>> {
        match self {
            Reply::Error(text) => Some(String::from_utf8_lossy(text)),
            _ => None,
        }
    }

    /// Creates a bulk string from anything printable.
    pub fn text(text: impl Display) -> Reply {
        Reply::Bulk(text.to_string().into())
    }

    /// Creates text for people, which may span several lines.
    pub fn verbatim(text: String) -> Reply {
        Reply::Verbatim(*b"txt", text.into())
    }

    /// Creates an integer from a count.
    pub fn count(count: u64) -> Reply {
        Reply::Integer(count as i64)
    }

    /// Creates the integer 1 or 0.
    pub fn flag(flag: bool) -> Reply {
        Reply::Integer(flag.into())
    }

    /// Creates a bulk string, or null for `None`.
    pub fn optional(bytes: Option<Bytes>) -> Reply {
        bytes.map_or(Reply::Null, Reply::Bulk)
    }

    /// Creates an array of bulk strings.
    pub fn strings(strings: Vec<Bytes>) -> Reply {
        Reply::Array(strings.into_iter().map(Reply::Bulk).collect())
    }

    /// Creates an array of bulk strings from fixed names.
    pub fn names(names: impl IntoIterator<Item = &'static str>) -> Reply {
        Reply::strings(names.into_iter().map(Bytes::from).collect())
    }

    pub(crate) fn pair(first: Reply, second: Reply) -> Reply {
        Reply::Array(vec![first, second])
    }

    /// Creates an array of pairs in RESP3, and a flat one in RESP2.
    pub(crate) fn pairs(pairs: Vec<(Reply, Reply)>, protocol: Protocol) -> Reply {
        let mut items = Vec::with_capacity(pairs.len());
        for (first, second) in pairs {
            match protocol {
                Protocol::Resp2 => items.extend([first, second]),
                Protocol::Resp3 => items.push(Reply::pair(first, second)),
            }
        }
        Reply::Array(items)
    }

    /// Creates a map with fixed names.
    pub fn record(fields: Vec<(&'static str, Reply)>) -> Reply {
        Reply::Map(
            fields
                .into_iter()
                .map(|(name, value)| (Reply::Bulk(name.into()), value))
                .collect(),
        )
    }
}

/// Appends a line. Line breaks in the text become spaces, so that it cannot forge a reply.
fn put_line(out: &mut BytesMut, marker: u8, text: &[u8]) {
    out.put_u8(marker);
    let start = out.len();
    out.put_slice(text);
    for byte in &mut out[start..] {
        if matches!(byte, b'\r' | b'\n') {
            *byte = b' ';
        }
    }
    out.put_slice(b"\r\n");
}

/// Appends an integer, or the header of an aggregate. `marker` is the type byte.
pub fn put_number(out: &mut BytesMut, marker: u8, number: i64) {
    let mut digits = [b'-'; 20];
    let (mut start, mut rest) = (digits.len(), number.unsigned_abs());
    while rest > 0 || start == digits.len() {
        start -= 1;
        digits[start] = b'0' + (rest % 10) as u8;
        rest /= 10;
    }
    put_line(out, marker, &digits[start - usize::from(number < 0)..]);
}

/// Appends a string with its length. `marker` is the type byte.
pub fn put_bulk(out: &mut BytesMut, marker: u8, bytes: &[u8]) {
    put_number(out, marker, bytes.len() as i64);
    out.put_slice(bytes);
    out.put_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(reply: &Reply, protocol: Protocol) -> String {
        let mut out = BytesMut::new();
        reply.encode(protocol, &mut out);
        out.escape_ascii().to_string()
    }

    #[test]
    fn replies_are_encoded_in_resp2_and_resp3() {
        let map = Reply::record(vec![("a", Reply::Integer(1)), ("b", Reply::Null)]);
        for (reply, resp2, resp3) in [
            (Reply::OK, r"+OK\r\n", r"+OK\r\n"),
            (
                Reply::error("two\r\nlines"),
                r"-ERR two  lines\r\n",
                r"-ERR two  lines\r\n",
            ),
            (Reply::Integer(-7), r":-7\r\n", r":-7\r\n"),
            (
                Reply::Bulk(Bytes::from_static(b"\r\n\0")),
                r"$3\r\n\r\n\x00\r\n",
                r"$3\r\n\r\n\x00\r\n",
            ),
            (Reply::text(""), r"$0\r\n\r\n", r"$0\r\n\r\n"),
            (
                Reply::verbatim("x\n".to_owned()),
                r"$2\r\nx\n\r\n",
                r"=6\r\ntxt:x\n\r\n",
            ),
            (Reply::Null, r"$-1\r\n", r"_\r\n"),
            (Reply::NullArray, r"*-1\r\n", r"_\r\n"),
            (
                Reply::names(["a", "b"]),
                r"*2\r\n$1\r\na\r\n$1\r\nb\r\n",
                r"*2\r\n$1\r\na\r\n$1\r\nb\r\n",
            ),
            (Reply::Array(vec![]), r"*0\r\n", r"*0\r\n"),
            (
                map,
                r"*4\r\n$1\r\na\r\n:1\r\n$1\r\nb\r\n$-1\r\n",
                r"%2\r\n$1\r\na\r\n:1\r\n$1\r\nb\r\n_\r\n",
            ),
        ] {
            assert_eq!(encoded(&reply, Protocol::Resp2), resp2);
            assert_eq!(encoded(&reply, Protocol::Resp3), resp3);
        }
    }
}
