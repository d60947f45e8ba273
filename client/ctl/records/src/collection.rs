//! Reads and writes a chunk of a Redis collection as a JSON object. `docs/files.md` shows the format.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tinykv_command::value::{CollectionKind, PlacementTime};
use tinykv_types::portable::{Chunk, Element};

use super::json::{Object, syntax_error};
use super::scalars::{Id, Score, Text};
use super::{RecordError, UtcTime, WrittenRecord};

/// The fields that a collection's record shares with a string's.
const COMMON_FIELDS: [&str; 4] = ["redis_db", "key", "key_base64", "expires_at"];

/// Maximum number of values in the lists of one record. The longest entry of a stream has fewer.
const VALUES_MAX: usize = 2 << 20;

/// The other fields.
#[derive(Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
struct Body {
    #[serde(rename = "type")]
    kind: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    offset: Option<u64>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    more: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    items: Vec<Text>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    members: Vec<Text>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    fields: Vec<Field>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    scores: Vec<(Text, Score)>,
    #[serde(skip_serializing_if = "Option::is_none")]
    stream: Option<Stream>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    entries: Vec<(Id, Vec<Text>)>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    groups: Vec<Group>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    consumers: Vec<Consumer>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pending: Vec<Pending>,
}

#[derive(Deserialize, Serialize)]
#[serde(expecting = "[field, value] or [field, value, expiry]")]
struct Field(
    Text,
    Text,
    #[serde(default, skip_serializing_if = "Option::is_none")] Option<UtcTime>,
);

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Stream {
    last_id: Id,
    max_deleted_id: Id,
    entries_added: u64,
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Group {
    name: Text,
    last_id: Id,
    entries_read: Option<u64>,
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Consumer {
    group: Text,
    name: Text,
    seen_at: UtcTime,
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Pending {
    group: Text,
    id: Id,
    consumer: Text,
    delivered_at: UtcTime,
    deliveries: u64,
}

#[derive(Serialize)]
struct Line {
    #[serde(flatten)]
    common: WrittenRecord,
    #[serde(flatten)]
    body: Body,
}

/// Returns the kind of collection that Redis's `TYPE` calls `name`.
pub fn kind_named(name: &[u8]) -> Option<CollectionKind> {
    CollectionKind::ALL
        .into_iter()
        .find(|kind| kind.name().as_bytes() == name)
}

/// Appends a JSON line without a line ending.
pub(super) fn write(line: &mut Vec<u8>, key: &[u8], chunk: Chunk) {
    let mut body = Body {
        kind: chunk.kind.name().to_owned(),
        offset: (chunk.offset > 0).then_some(chunk.offset),
        more: !chunk.is_last,
        ..Body::default()
    };
    chunk.elements.into_iter().for_each(|it| body.push(it));
    let common = WrittenRecord::new(key, None, chunk.expires_at.map(UtcTime::from));
    serde_json::to_writer(line, &Line { common, body }).expect("JSON is written into memory");
}

/// Parses an object whose `type` is `kind`, and returns the encoded chunk.
pub(super) fn parse(
    object: &Object,
    kind: CollectionKind,
    expires_at: Option<UtcTime>,
) -> Result<Bytes, RecordError> {
    // A parsed element takes up to fifty times the memory of its text.
    let commas = object.0.iter().map(|(_, it)| count_commas(it.get()));
    if commas.sum::<usize>() >= VALUES_MAX {
        return Err(format!(
            "more than {VALUES_MAX} values, the most that a record may have; continue the {} in further \
             records, with `more` and `offset`",
            kind.name()
        )
        .into());
    }
    let own = object
        .0
        .iter()
        .filter(|(name, _)| !COMMON_FIELDS.contains(&name.as_str()));
    let own = serde::de::value::MapDeserializer::new(own.map(|(name, it)| (name.as_str(), &**it)));
    let invalid = |what: &str| format!("not a valid {}: {what}", kind.name());
    let body = Body::deserialize(own).map_err(|error| invalid(&syntax_error(&error).0))?;
    let chunk = Chunk {
        kind,
        expires_at: expires_at.map(PlacementTime::from),
        offset: body.offset.unwrap_or(0),
        is_last: !body.more,
        elements: body.into_elements(),
    };
    if chunk.end() == 0 {
        return Err(invalid("it has no elements").into());
    }
    chunk.check().map_err(invalid)?;
    Ok(chunk.encode())
}

/// Counts the commas of valid JSON that are outside its strings.
fn count_commas(json: &str) -> usize {
    let (mut bytes, mut is_in_string, mut count) = (json.bytes(), false, 0);
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_in_string = !is_in_string,
            b'\\' => {
                let _escaped = bytes.next();
            }
            b',' if !is_in_string => count += 1,
            _ => {}
        }
    }
    count
}

impl Body {
    fn push(&mut self, element: Element) {
        match element {
            Element::Item(item) => self.items.push(Text(item)),
            Element::Member(member) => self.members.push(Text(member)),
            Element::Field {
                name,
                value,
                expires_at,
            } => self.fields.push(Field(
                Text(name),
                Text(value),
                expires_at.map(UtcTime::from),
            )),
            Element::Scored { member, score } => self.scores.push((Text(member), Score(score))),
            Element::Stream {
                last_id,
                max_deleted_id,
                entries_added,
            } => {
                self.stream = Some(Stream {
                    last_id: Id(last_id),
                    max_deleted_id: Id(max_deleted_id),
                    entries_added,
                })
            }
            Element::Entry { id, words } => self
                .entries
                .push((Id(id), words.into_iter().map(Text).collect())),
            Element::Group {
                name,
                last_id,
                entries_read,
            } => self.groups.push(Group {
                name: Text(name),
                last_id: Id(last_id),
                entries_read,
            }),
            Element::Consumer {
                group,
                name,
                seen_at,
            } => self.consumers.push(Consumer {
                group: Text(group),
                name: Text(name),
                seen_at: seen_at.into(),
            }),
            Element::Pending {
                group,
                id,
                consumer,
                delivered_at,
                deliveries,
            } => self.pending.push(Pending {
                group: Text(group),
                id: Id(id),
                consumer: Text(consumer),
                delivered_at: delivered_at.into(),
                deliveries,
            }),
        }
    }

    fn into_elements(self) -> Vec<Element> {
        let mut all = Vec::new();
        all.extend(self.items.into_iter().map(|it| Element::Item(it.0)));
        all.extend(self.members.into_iter().map(|it| Element::Member(it.0)));
        for Field(Text(name), Text(value), expires_at) in self.fields {
            all.push(Element::Field {
                name,
                value,
                expires_at: expires_at.map(PlacementTime::from),
            });
        }
        for (Text(member), Score(score)) in self.scores {
            all.push(Element::Scored { member, score });
        }
        all.extend(self.stream.map(|it| Element::Stream {
            last_id: it.last_id.0,
            max_deleted_id: it.max_deleted_id.0,
            entries_added: it.entries_added,
        }));
        for (Id(id), words) in self.entries {
            let words = words.into_iter().map(|it| it.0).collect();
            all.push(Element::Entry { id, words });
        }
        all.extend(self.groups.into_iter().map(|it| Element::Group {
            name: it.name.0,
            last_id: it.last_id.0,
            entries_read: it.entries_read,
        }));
        all.extend(self.consumers.into_iter().map(|it| Element::Consumer {
            group: it.group.0,
            name: it.name.0,
            seen_at: it.seen_at.into(),
        }));
        all.extend(self.pending.into_iter().map(|it| Element::Pending {
            group: it.group.0,
            id: it.id.0,
            consumer: it.consumer.0,
            delivered_at: it.delivered_at.into(),
            deliveries: it.deliveries,
        }));
        all
    }
}
