//! Reads and writes records as JSON objects, such as `{"key":"a","value":"b"}`. Also reads the
//! objects of other tools.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::de::{Deserialize, Deserializer, Error, MapAccess, Visitor};
use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};
use serde_json::value::RawValue;
use tinykv_command::value::CollectionKind;
use tinykv_keys::Database;

use super::{
    Columns, RecordError, UncheckedRecord, UtcTime, collection, key_in_database, kind_named,
    unknown_names_error,
};

/// Fields that a record may have.
const FIELDS: [&str; 5] = ["key", "key_base64", "value", "value_base64", "expires_at"];

/// The metadata fields that `etcdctl` adds to a key, which are ignored. `lease` is excluded,
/// because it makes the key expire.
const ETCD_FIELDS: [&str; 3] = ["create_revision", "mod_revision", "version"];

/// Maximum number of fields in a record. Each takes ten times the memory of its shortest text.
const FIELDS_MAX: usize = 65_536;

/// A JSON object whose values are kept verbatim, so that numbers keep their formatting.
#[derive(Clone, Debug, Default)]
pub(super) struct Object(pub(super) Vec<(String, Box<RawValue>)>);

impl<'de> Deserialize<'de> for Object {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Object, D::Error> {
        struct Fields;
        impl<'de> Visitor<'de> for Fields {
            type Value = Object;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Object, A::Error> {
                let mut object = Object(Vec::with_capacity(3));
                while let Some((name, value)) = map.next_entry()? {
                    object.push::<A::Error>(name, value)?;
                }
                Ok(object)
            }
        }
        deserializer.deserialize_map(Fields)
    }
}

impl Serialize for Object {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(self.0.len()))?;
        for (name, value) in &self.0 {
            map.serialize_entry(name, value)?;
        }
        map.end()
    }
}

/// Serializes string fields as a JSON object, in the given order.
pub(super) fn serialize_object(fields: &[(&str, &str)]) -> Vec<u8> {
    let field = |(name, text): &(&str, &str)| {
        let text = serde_json::value::to_raw_value(text).expect("a string is JSON");
        ((*name).to_owned(), text)
    };
    serde_json::to_vec(&Object(fields.iter().map(field).collect())).expect("strings are JSON")
}

/// Returns the names of an object's fields.
pub(super) fn field_names(line: &[u8]) -> Result<Vec<String>, serde_json::Error> {
    let object: Object = serde_json::from_slice(line)?;
    Ok(object.0.into_iter().map(|(name, _)| name).collect())
}

/// Parses one line as a record.
pub(super) fn parse(line: &[u8], columns: &Columns) -> Result<UncheckedRecord, RecordError> {
    let object: Object = serde_json::from_slice(line).map_err(|error| {
        let (what, column) = syntax_error(&error);
        RecordError {
            column: Some(column),
            what: format!(
                "{what}; give an object like {{\"key\":\"a\",\"value\":\"b\"}} on one line"
            ),
        }
    })?;
    object.build_record(columns)
}

/// Returns the message and the column of a syntax error.
pub(super) fn syntax_error(error: &serde_json::Error) -> (String, u64) {
    let text = error.to_string();
    let what = text.split(" at line ").next().unwrap_or(&text).to_owned();
    (what, error.column() as u64)
}

impl Object {
    /// Adds a field that was just parsed, unless the object has too many.
    pub(super) fn push<E: Error>(&mut self, name: String, value: Box<RawValue>) -> Result<(), E> {
        if self.0.len() == FIELDS_MAX {
            return Err(E::custom(format!(
                "more than {FIELDS_MAX} fields, the most that a record may have"
            )));
        }
        self.0.push((name, value));
        Ok(())
    }

    fn get(&self, name: &str) -> Result<Option<&RawValue>, RecordError> {
        let mut found = self.0.iter().filter(|(field, _)| field == name);
        match (found.next(), found.next()) {
            (_, Some(_)) => Err(format!("duplicate field `{name}`; give it once").into()),
            (field, None) => Ok(field.map(|(_, value)| &**value)),
        }
    }

    fn column(&self, name: &str) -> Result<&RawValue, RecordError> {
        self.get(name)?.ok_or_else(|| {
            let names: Vec<&str> = self.0.iter().map(|(name, _)| name.as_str()).collect();
            format!("no field {name}; the fields are {}", names.join(", ")).into()
        })
    }

    /// Extracts the key, value and expiry from the fields that `columns` selects.
    pub(super) fn build_record(&self, columns: &Columns) -> Result<UncheckedRecord, RecordError> {
        let from_etcd = columns.key.is_none()
            && ETCD_FIELDS[..2]
                .iter()
                .all(|name| self.0.iter().any(|(field, _)| field == name));
        let key = match &columns.key {
            None if columns.reads_database() => {
                self.raw_key(self.standard_field("key", from_etcd)?)?
            }
            None => self.standard_field("key", from_etcd)?,
            Some(name) => {
                let raw = self.column(name)?;
                match raw.get().as_bytes().first() {
                    Some(b'"' | b'-' | b'0'..=b'9') => text_or_json(raw)?,
                    _ => return Err(not_a_string(name, raw)),
                }
            }
        };
        if columns.are_standard()
            && let Some(kind) = self.collection_kind()?
        {
            let expires_at = self.expires_at()?;
            let value = collection::parse(self, kind, expires_at)?.into();
            return Ok(UncheckedRecord {
                key,
                value,
                is_chunk: true,
                expires_at,
            });
        }
        let is_known = |name: &str| {
            FIELDS.contains(&name)
                || (name == "redis_db" && columns.reads_database())
                || columns.key.as_deref() == Some(name)
                || (from_etcd && ETCD_FIELDS.contains(&name))
        };
        let unknown = self.0.iter().map(|(name, _)| name.as_str());
        let unknown: Vec<&str> = unknown.filter(|name| !is_known(name)).collect();
        if columns.values.is_empty() && !columns.ignore_others && !unknown.is_empty() {
            return Err(unknown_names_error("fields", &unknown).into());
        }
        let value = match &columns.values[..] {
            [] => self.standard_field("value", from_etcd)?,
            [name] => text_or_json(self.column(name)?)?,
            names => {
                let field = |name: &String| Ok((name.clone(), self.column(name)?.to_owned()));
                let object = Object(
                    names
                        .iter()
                        .map(field)
                        .collect::<Result<_, RecordError>>()?,
                );
                serde_json::to_vec(&object).expect("fields are written into memory")
            }
        };
        let expires_at = if columns.selects("expires_at") {
            None
        } else {
            self.expires_at()?
        };
        Ok(UncheckedRecord {
            key,
            value,
            is_chunk: false,
            expires_at,
        })
    }

    fn expires_at(&self) -> Result<Option<UtcTime>, RecordError> {
        let raw = self.get("expires_at")?.filter(|raw| raw.get() != "null");
        raw.map(|raw| Ok(UtcTime::parse(&parse_string("expires_at", raw)?)?))
            .transpose()
    }

    /// Returns the kind of collection that `type` names, unless the object has a string's value.
    fn collection_kind(&self) -> Result<Option<CollectionKind>, RecordError> {
        if self.get("value")?.or(self.get("value_base64")?).is_some() {
            return Ok(None);
        }
        Ok(self
            .get("type")?
            .and_then(|raw| kind_named(raw.get().trim_matches('"').as_bytes())))
    }

    /// Returns the raw key of `key` in the database that `redis_db` names.
    fn raw_key(&self, key: Vec<u8>) -> Result<Vec<u8>, RecordError> {
        let Some(number) = self.get("redis_db")? else {
            return Ok(key);
        };
        Ok(key_in_database(key, number.get())?)
    }

    /// Returns the bytes of the field `name` (`key` or `value`) or of its `_base64` variant.
    fn standard_field(&self, name: &str, from_etcd: bool) -> Result<Vec<u8>, RecordError> {
        let name_base64 = format!("{name}_base64");
        match (self.get(name)?, self.get(&name_base64)?) {
            (Some(text), None) if from_etcd => decode(name, &parse_string(name, text)?),
            (Some(text), None) => Ok(parse_string(name, text)?.into_bytes()),
            (None, Some(text)) => decode(&name_base64, &parse_string(&name_base64, text)?),
            // `etcdctl` omits empty values.
            (None, None) if from_etcd && name == "value" => Ok(Vec::new()),
            (None, None) => Err(format!(
                "no {name}; give {name} or {name}_base64, a string, or name a field with --{name}"
            )
            .into()),
            (Some(_), Some(_)) => Err(format!(
                "both {name} and {name}_base64; give {name} where it is text, else {name}_base64"
            )
            .into()),
        }
    }
}

pub(super) fn decode(name: &str, text: &str) -> Result<Vec<u8>, RecordError> {
    STANDARD.decode(text).map_err(|error| {
        format!("{name} is not base64 ({error}); give A-Z a-z 0-9 + / padded with =").into()
    })
}

fn parse_string(name: &str, raw: &RawValue) -> Result<String, RecordError> {
    serde_json::from_str(raw.get()).map_err(|_| not_a_string(name, raw))
}

fn not_a_string(name: &str, raw: &RawValue) -> RecordError {
    let raw = raw.get();
    let kind = match raw.as_bytes().first() {
        Some(b'{') => "an object",
        Some(b'[') => "a list",
        Some(b'n') => "null",
        Some(b't' | b'f') => "a boolean",
        Some(b'"') => "no text",
        _ => return format!("{name} is the number {raw}; give a string: \"{raw}\"").into(),
    };
    format!("{name} is {kind}; give a string").into()
}

/// Returns the text of a string, or the verbatim JSON of any other value.
fn text_or_json(raw: &RawValue) -> Result<Vec<u8>, RecordError> {
    if raw.get().starts_with('"') {
        parse_string("it", raw).map(String::into_bytes)
    } else {
        Ok(raw.get().as_bytes().to_vec())
    }
}

/// A record in JSON output. The key appears as either `key` or `key_base64`, and the value as
/// either `value` or `value_base64`.
#[derive(Debug, Default, Serialize)]
pub struct WrittenRecord {
    #[serde(skip_serializing_if = "Option::is_none")]
    redis_db: Option<u8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at: Option<String>,
    /// The Redis type, in a summary of a collection.
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    pub kind: Option<&'static str>,
}

impl WrittenRecord {
    /// Creates a record. If `value` is `None`, both value fields are omitted.
    pub fn new(key: &[u8], value: Option<&[u8]>, expires_at: Option<UtcTime>) -> WrittenRecord {
        let (database, key) = Database::of(key).unwrap_or((Database::default(), key));
        let (key, key_base64) = text_or_base64(key);
        let (value, value_base64) = value.map(text_or_base64).unwrap_or_default();
        WrittenRecord {
            redis_db: Some(database.number()).filter(|number| *number > 0),
            key,
            key_base64,
            value,
            value_base64,
            expires_at: expires_at.map(|moment| moment.to_string()),
            kind: None,
        }
    }
}

/// Appends a JSON line without a line ending.
pub(super) fn write(line: &mut Vec<u8>, key: &[u8], value: &[u8], expires_at: Option<UtcTime>) {
    let record = WrittenRecord::new(key, Some(value), expires_at);
    serde_json::to_writer(line, &record).expect("strings are written into memory");
}

/// Returns the bytes as text if they are valid UTF-8, and as base64 otherwise.
fn text_or_base64(bytes: &[u8]) -> (Option<String>, Option<String>) {
    match str::from_utf8(bytes) {
        Ok(text) => (Some(text.to_owned()), None),
        Err(_) => (None, Some(STANDARD.encode(bytes))),
    }
}
