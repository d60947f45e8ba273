//! The JSON forms of the values inside a collection's record.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;
use tinykv_types::portable::EntryId;

use super::UtcTime;

/// A string if the bytes are UTF-8, and otherwise `{"base64":"…"}`.
pub(super) struct Text(pub(super) Bytes);

/// A number, or `"inf"` or `"-inf"`.
pub(super) struct Score(pub(super) f64);

/// A string such as `"1798000000000-0"`.
pub(super) struct Id(pub(super) EntryId);

impl Serialize for Text {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match str::from_utf8(&self.0) {
            Ok(text) => serializer.serialize_str(text),
            Err(_) => serializer.collect_map([("base64", STANDARD.encode(&self.0))]),
        }
    }
}

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Text, D::Error> {
        #[derive(Deserialize)]
        #[serde(
            untagged,
            deny_unknown_fields,
            expecting = "give a string, or an object with base64"
        )]
        enum Form {
            Plain(String),
            Encoded { base64: String },
        }
        match Form::deserialize(deserializer)? {
            Form::Plain(text) => Ok(Text(text.into())),
            Form::Encoded { base64 } => match STANDARD.decode(base64) {
                Ok(bytes) => Ok(Text(bytes.into())),
                Err(error) => Err(Error::custom(format!("invalid base64 ({error})"))),
            },
        }
    }
}

impl Serialize for Score {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.0.is_finite() {
            serializer.serialize_f64(self.0)
        } else {
            serializer.collect_str(&self.0)
        }
    }
}

impl<'de> Deserialize<'de> for Score {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Score, D::Error> {
        // The parser of `serde_json` may be off by one bit.
        let raw = <&RawValue>::deserialize(deserializer)?;
        let score = raw.get().trim_matches('"').parse().map(Score);
        score.map_err(|_| Error::custom("a score is not a number"))
    }
}

impl Serialize for Id {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for Id {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Id, D::Error> {
        let id = EntryId::parse(&String::deserialize(deserializer)?).map(Id);
        id.ok_or_else(|| Error::custom("an id is not of the form 1798000000000-0"))
    }
}

impl Serialize for UtcTime {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for UtcTime {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<UtcTime, D::Error> {
        UtcTime::parse(&String::deserialize(deserializer)?).map_err(Error::custom)
    }
}
