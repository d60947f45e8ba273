//! The printed form of a watch's events: three lines as in etcdctl, or one line of JSON.

use serde_json::json;
use tinykv_client::Timestamp;
use tinykv_client::watch::{Change, ChangeKind};
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_proto::store::KeyChange;
use tinykv_records::text::escaped;
use tinykv_records::{UtcTime, WrittenRecord};

use crate::command::keys::data::value_text;

/// A write, or the current value of a key.
pub(super) struct Event<'a> {
    key: &'a [u8],
    kind: Kind<'a>,
    commit: Option<Timestamp>,
    pub(super) expires_at: Option<UtcTime>,
    /// Whether this is a current value that `--values` asked for.
    pub(super) is_initial: bool,
}

#[derive(Clone, Copy)]
enum Kind<'a> {
    Put { value: &'a [u8] },
    Collection { type_name: &'a str },
    Delete,
    DeleteRange { end: &'a [u8] },
}

impl<'a> Event<'a> {
    pub(super) fn from_feed(change: &'a Change) -> Result<Event<'a>, Failure> {
        let (kind, expires_at) = match &change.kind {
            ChangeKind::Put {
                value, expires_at, ..
            } => (Kind::Put { value }, *expires_at),
            ChangeKind::Collection {
                type_name,
                expires_at,
                ..
            } => (Kind::Collection { type_name }, *expires_at),
            ChangeKind::Delete => (Kind::Delete, None),
            ChangeKind::DeleteRange { end, .. } => (Kind::DeleteRange { end }, None),
            _ => {
                return Err(Failure::Refused(format!(
                    "`{}` has a change of an unknown kind: upgrade tinykv-ctl",
                    escaped(&change.key)
                )));
            }
        };
        Ok(Event {
            key: &change.key,
            kind,
            commit: change.commit,
            expires_at: expires_at.map(UtcTime::from),
            is_initial: false,
        })
    }

    pub(super) fn from_subscription(change: &'a KeyChange) -> Event<'a> {
        let type_name = &change.collection;
        let kind = match (&change.value, &change.end_key) {
            _ if !type_name.is_empty() => Kind::Collection { type_name },
            (Some(value), _) => Kind::Put { value },
            (None, Some(end)) => Kind::DeleteRange { end },
            (None, None) => Kind::Delete,
        };
        Event {
            key: &change.key,
            kind,
            commit: None,
            expires_at: None,
            is_initial: false,
        }
    }

    /// Formats the event, without the last line feed.
    pub(super) fn format(&self, global: &Global) -> Vec<u8> {
        if global.wants_json() {
            return self.json().to_string().into();
        }
        let first = match self.commit {
            Some(commit) => format!("{} {}", self.name(), commit.0),
            None => self.name().to_owned(),
        };
        let last = match self.kind {
            Kind::Put { value } => value_text(global.format, value),
            Kind::Collection { type_name } => type_name.into(),
            Kind::Delete => Vec::new(),
            Kind::DeleteRange { end } => global.format.print(end),
        };
        [first.into(), global.format.print(self.key), last].join(&b'\n')
    }

    fn name(&self) -> &'static str {
        match self.kind {
            Kind::Put { .. } => "PUT",
            Kind::Collection { .. } => "CHANGE",
            Kind::Delete => "DELETE",
            Kind::DeleteRange { .. } => "DELETE_RANGE",
        }
    }

    fn json(&self) -> serde_json::Value {
        let value = match self.kind {
            Kind::Put { value } => Some(value),
            _ => None,
        };
        let mut line = json!(WrittenRecord::new(self.key, value, self.expires_at));
        if let Kind::Collection { type_name } = self.kind {
            line["type"] = type_name.into();
        }
        line["event"] = self.name().to_lowercase().into();
        if let Kind::DeleteRange { end } = self.kind {
            let end = json!(WrittenRecord::new(end, None, None));
            for (name, field) in end.as_object().into_iter().flatten() {
                line[format!("end_{name}")] = field.clone();
            }
        }
        if let Some(commit) = self.commit {
            line["timestamp"] = commit.0.into();
        }
        if self.is_initial {
            line["initial"] = true.into();
        }
        line
    }
}

/// Formats a resolved timestamp like an event without a key and a value.
pub(super) fn format_resolved(Timestamp(resolved): Timestamp, global: &Global) -> Vec<u8> {
    if global.wants_json() {
        json!({"event": "resolved", "timestamp": resolved})
            .to_string()
            .into()
    } else {
        format!("RESOLVED {resolved}\n\n").into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_ends_of_a_range_have_the_same_encoding() {
        let check = |key: &'static [u8], end: &'static [u8], mut expected: serde_json::Value| {
            let change = KeyChange {
                key: key.into(),
                end_key: Some(end.into()),
                ..KeyChange::default()
            };
            expected["event"] = "delete_range".into();
            assert_eq!(Event::from_subscription(&change).json(), expected);
        };
        check(
            b"\\\x01",
            b"\\\x02",
            json!({"key": "\\\x01", "end_key": "\\\x02"}),
        );
        check(b"a", b"", json!({"key": "a", "end_key": ""}));
        check(b"a", b"\xff", json!({"key": "a", "end_key_base64": "/w=="}));
        check(
            b"\xff\xffredis-db/03/a",
            b"\xff\xffredis-db/04/b",
            json!({"redis_db": 3, "key": "a", "end_redis_db": 4, "end_key": "b"}),
        );
    }
}
