//! Replies and their encoding in RESP2 and RESP3.

use std::fmt::Write;

use bytes::{Bytes, BytesMut};
use redis_protocol::resp2::types::BytesFrame as Resp2;
use redis_protocol::resp3::types::{BytesFrame as Resp3, VerbatimStringFormat};
use redis_protocol::{resp2, resp3};

pub(super) use tinykv_types::reply::Protocol;

/// The reply to a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Reply {
    /// A simple string, such as `OK`.
    Simple(&'static str),
    /// An uppercase error code followed by a message, such as `ERR syntax error`.
    Error(String),
    /// Like `Error`, for a raw call that a store refused. Its key may hold a collection.
    Refused(String),
    /// A reply that a leader has encoded. It is never part of a map.
    Encoded(Bytes),
    /// A signed integer.
    Integer(i64),
    /// A binary-safe string.
    Bulk(Bytes),
    /// Human-readable text that may span several lines.
    Text(String),
    /// A missing value.
    Null,
    /// A missing array.
    NullArray,
    /// An array of replies.
    Array(Vec<Reply>),
    /// A map with unique names. RESP2 encodes it as a flat array.
    Map(Vec<(&'static str, Reply)>),
}

/// Returns the version number used in `HELLO`.
pub(super) fn version_of(protocol: Protocol) -> i64 {
    match protocol {
        Protocol::Resp2 => 2,
        Protocol::Resp3 => 3,
    }
}

impl Reply {
    /// Creates an error with the generic code `ERR`.
    pub(super) fn error(sentence: impl AsRef<str>) -> Reply {
        Reply::Error(format!("ERR {}", sentence.as_ref()))
    }

    /// Creates a bulk string from text.
    pub(super) fn text(text: impl Into<String>) -> Reply {
        Reply::Bulk(Bytes::from(text.into()))
    }

    /// Creates an array of bulk strings.
    pub(super) fn names<'a>(names: impl IntoIterator<Item = &'a str>) -> Reply {
        Reply::Array(names.into_iter().map(Reply::text).collect())
    }

    /// Creates an integer from a count, saturating at `i64::MAX`.
    pub(super) fn count(count: u64) -> Reply {
        Reply::Integer(i64::try_from(count).unwrap_or(i64::MAX))
    }

    /// Creates the integer 1 for true or 0 for false.
    pub(super) fn flag(yes: bool) -> Reply {
        Reply::Integer(yes.into())
    }

    /// Returns the approximate size of the reply in bytes.
    pub(super) fn size(&self) -> usize {
        const FRAME: usize = 32;
        FRAME
            + match self {
                Reply::Simple(_) | Reply::Integer(_) | Reply::Null | Reply::NullArray => 0,
                Reply::Error(text) | Reply::Refused(text) | Reply::Text(text) => text.len(),
                Reply::Bulk(bytes) | Reply::Encoded(bytes) => bytes.len(),
                Reply::Array(replies) => replies.iter().map(Reply::size).sum(),
                Reply::Map(pairs) => pairs.iter().map(|(name, it)| name.len() + it.size()).sum(),
            }
    }

    /// Appends the reply's wire encoding to `out`.
    pub(super) fn encode(self, protocol: Protocol, out: &mut BytesMut) {
        let encoded = match (self, protocol) {
            (Reply::NullArray, Protocol::Resp2) => return out.extend_from_slice(b"*-1\r\n"),
            (Reply::Encoded(bytes), _) => return out.extend_from_slice(&bytes),
            (Reply::Array(replies), _) => {
                write!(out, "*{}\r\n", replies.len()).expect("the buffer grows");
                return replies
                    .into_iter()
                    .for_each(|reply| reply.encode(protocol, out));
            }
            (reply, Protocol::Resp2) => resp2::encode::extend_encode(out, &reply.resp2(), false),
            (reply, Protocol::Resp3) => {
                resp3::encode::complete::extend_encode(out, &reply.resp3(), false)
            }
        };
        encoded.expect("the buffer is extended first, and nothing else can fail");
    }

    fn resp2(self) -> Resp2 {
        match self {
            Reply::Encoded(_) => unreachable!("a map holds no encoded reply"),
            Reply::Simple(word) => Resp2::SimpleString(Bytes::from_static(word.as_bytes())),
            Reply::Error(text) | Reply::Refused(text) => Resp2::Error(one_line(text).into()),
            Reply::Integer(number) => Resp2::Integer(number),
            Reply::Bulk(bytes) => Resp2::BulkString(bytes),
            Reply::Text(text) => Resp2::BulkString(Bytes::from(text)),
            Reply::Null | Reply::NullArray => Resp2::Null,
            Reply::Array(replies) => Resp2::Array(replies.into_iter().map(Reply::resp2).collect()),
            Reply::Map(pairs) => {
                let row = pairs
                    .into_iter()
                    .flat_map(|(name, reply)| [Reply::text(name).resp2(), reply.resp2()]);
                Resp2::Array(row.collect())
            }
        }
    }

    fn resp3(self) -> Resp3 {
        let attributes = None;
        match self {
            Reply::Encoded(_) => unreachable!("a map holds no encoded reply"),
            Reply::Simple(word) => Resp3::SimpleString {
                data: Bytes::from_static(word.as_bytes()),
                attributes,
            },
            Reply::Error(text) | Reply::Refused(text) => Resp3::SimpleError {
                data: one_line(text).into(),
                attributes,
            },
            Reply::Integer(data) => Resp3::Number { data, attributes },
            Reply::Bulk(data) => Resp3::BlobString { data, attributes },
            Reply::Text(text) => Resp3::VerbatimString {
                data: Bytes::from(text),
                format: VerbatimStringFormat::Text,
                attributes,
            },
            Reply::Null | Reply::NullArray => Resp3::Null,
            Reply::Array(replies) => Resp3::Array {
                data: replies.into_iter().map(Reply::resp3).collect(),
                attributes,
            },
            Reply::Map(pairs) => Resp3::Map {
                data: pairs
                    .into_iter()
                    .map(|(name, reply)| (Reply::text(name).resp3(), reply.resp3()))
                    .collect(),
                attributes,
            },
        }
    }
}

/// Replaces line breaks with spaces, because an error ends at its first line break on the wire.
fn one_line(text: String) -> String {
    match text.contains(['\r', '\n']) {
        true => text.replace(['\r', '\n'], " "),
        false => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(reply: &Reply, protocol: Protocol) -> String {
        let mut out = BytesMut::new();
        reply.clone().encode(protocol, &mut out);
        out.escape_ascii().to_string()
    }

    #[test]
    fn both_versions_of_the_protocol() {
        let map = Reply::Map(vec![("a", Reply::Integer(1)), ("b", Reply::Null)]);
        for (reply, resp2, resp3) in [
            (Reply::Simple("OK"), r"+OK\r\n", r"+OK\r\n"),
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
                Reply::Text("x\n".to_owned()),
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
