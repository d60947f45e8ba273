//! The replies of commands, and their encoding in RESP2 and RESP3.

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
}

impl Reply {
    pub(crate) const OK: Reply = Reply::simple("OK");
    pub(crate) const EMPTY: Reply = Reply::Array(Vec::new());

    /// Appends the reply's wire encoding to `out`.
    pub fn encode(&self, protocol: Protocol, out: &mut BytesMut) {
        use Protocol::{Resp2, Resp3};
        match (self, protocol) {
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

    /// Returns an upper bound for the length of the encoding in either protocol.
    pub(crate) fn encoded_len_max(&self) -> usize {
        let header = |len: usize| 4 + len.max(1).ilog10() as usize;
        match self {
            Reply::Simple(bytes)
            | Reply::Error(bytes)
            | Reply::Bulk(bytes)
            | Reply::BigNumber(bytes) => header(bytes.len()) + bytes.len() + 2,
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

    pub(crate) const fn simple(text: &'static str) -> Reply {
        Reply::Simple(Bytes::from_static(text.as_bytes()))
    }

    /// Creates a bulk string from anything printable.
    pub(crate) fn text(text: &dyn std::fmt::Display) -> Reply {
        Reply::Bulk(text.to_string().into())
    }

    pub(crate) fn count(count: u64) -> Reply {
        Reply::Integer(count as i64)
    }

    /// Creates the integer 1 or 0.
    pub(crate) fn flag(flag: bool) -> Reply {
        Reply::Integer(flag.into())
    }

    pub(crate) fn optional(bytes: Option<Bytes>) -> Reply {
        bytes.map_or(Reply::Null, Reply::Bulk)
    }

    pub(crate) fn strings(strings: Vec<Bytes>) -> Reply {
        Reply::Array(strings.into_iter().map(Reply::Bulk).collect())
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
    pub(crate) fn record(fields: Vec<(&'static str, Reply)>) -> Reply {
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

fn put_number(out: &mut BytesMut, marker: u8, number: i64) {
    let mut digits = [b'-'; 20];
    let (mut start, mut rest) = (digits.len(), number.unsigned_abs());
    while rest > 0 || start == digits.len() {
        start -= 1;
        digits[start] = b'0' + (rest % 10) as u8;
        rest /= 10;
    }
    put_line(out, marker, &digits[start - usize::from(number < 0)..]);
}

fn put_bulk(out: &mut BytesMut, marker: u8, bytes: &[u8]) {
    put_number(out, marker, bytes.len() as i64);
    out.put_slice(bytes);
    out.put_slice(b"\r\n");
}
