//! The stored form of all libraries. It lists their functions, so reading it runs no Lua.
//!
//! ```text
//! record    1 (the format), library…, XXH3-128 of all that
//! library   name, code, digest, count, function…
//! function  flags, 1 if it has a description, name, description
//! ```
//!
//! Numbers are varints, and each string follows its length.

use bytes::Bytes;
use tinykv_keys::VALUE_BYTES_MAX;
use xxhash_rust::xxh3::xxh3_128;

use super::{Function, Libraries, Library};
use crate::script::ScriptId;
use crate::varint;

const FORMAT: u8 = 1;
const CHECKSUM_BYTES: usize = 16;

/// The room for libraries in a record.
pub(super) const BYTES_MAX: usize = VALUE_BYTES_MAX - 1 - CHECKSUM_BYTES;

/// The bytes that a library or a function counts besides its texts. They also bound the memory of the maps.
const OVERHEAD_BYTES: usize = 128;

/// Returns the end of a record, which identifies its contents.
pub fn checksum(record: &Bytes) -> Bytes {
    record.slice(record.len().saturating_sub(CHECKSUM_BYTES)..)
}

impl Libraries {
    /// Returns the record, or `None` if there is no library.
    pub fn encode(&self) -> Option<Bytes> {
        let mut out = vec![FORMAT];
        for library in self.iter() {
            put_strings(&mut out, &[&library.name, &library.code, &library.id.0]);
            varint::put(&mut out, library.functions.len() as u64);
            for Function {
                name,
                description,
                flags,
            } in &library.functions
            {
                varint::put(&mut out, (*flags).into());
                varint::put(&mut out, description.is_some().into());
                put_strings(
                    &mut out,
                    &[name, description.as_deref().unwrap_or_default()],
                );
            }
        }
        out.extend(xxh3_128(&out).to_be_bytes());
        (!self.by_name.is_empty()).then(|| out.into())
    }

    /// Returns `None` if the record is damaged or has another format.
    pub fn decode(record: &Bytes) -> Option<Libraries> {
        let (body, sum) = record.split_last_chunk()?;
        let is_intact = xxh3_128(body).to_be_bytes() == *sum;
        let input = &mut body.strip_prefix(&[FORMAT]).filter(|_| is_intact)?;
        let string = |input: &mut &[u8]| {
            let len = varint::take(input)?;
            Some(record.slice_ref(varint::take_bytes(input, len)?))
        };
        let mut libraries = Libraries::default();
        while !input.is_empty() {
            let mut library = Library {
                name: string(input)?,
                code: string(input)?,
                id: ScriptId(string(input)?[..].try_into().ok()?),
                functions: Vec::new(),
            };
            let count_max = (BYTES_MAX / OVERHEAD_BYTES) as u64;
            for _ in 0..varint::take(input).filter(|count| *count <= count_max)? {
                let [flags, is_described] = varint::take_array(input)?;
                library.functions.push(Function {
                    name: string(input)?,
                    description: (is_described == 1).then_some(string(input)?),
                    flags: flags.try_into().ok()?,
                });
            }
            libraries.insert(library).ok()?;
        }
        Some(libraries)
    }
}

impl Library {
    pub(super) fn encoded_len_max(&self) -> usize {
        let functions: usize = self.functions.iter().map(Function::size).sum();
        OVERHEAD_BYTES + self.name.len() + self.code.len() + functions
    }
}

impl Function {
    /// Returns the bytes that the function counts against limits.
    pub fn size(&self) -> usize {
        OVERHEAD_BYTES + self.name.len() + self.description.as_ref().map_or(0, Bytes::len)
    }
}

fn put_strings(out: &mut Vec<u8>, strings: &[&[u8]]) {
    for string in strings {
        varint::put(out, string.len() as u64);
        out.extend_from_slice(string);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn library(name: String, code_bytes: usize) -> Library {
        let function = Function {
            name: name.clone().into(),
            description: Some("d".into()),
            flags: 3,
        };
        Library {
            name: name.into(),
            code: vec![b'c'; code_bytes].into(),
            id: ScriptId([b'i'; 20]),
            functions: vec![function],
        }
    }

    #[test]
    fn a_record_keeps_its_format_and_any_damage_is_noticed() {
        let mut libraries = Libraries::default();
        libraries.insert(library("n".into(), 1)).expect("it fits");
        let record = libraries.encode().expect("it is not empty");
        assert!(
            record.starts_with(b"\x01\x01n\x01c\x14iiiiiiiiiiiiiiiiiiii\x01\x03\x01\x01n\x01d")
        );
        assert_eq!(Libraries::decode(&record), Some(libraries));
        for at in 0..record.len() {
            let mut damaged = record.to_vec();
            damaged[at] ^= 1;
            assert_eq!(Libraries::decode(&damaged.into()), None);
            assert_eq!(Libraries::decode(&record.slice(..at)), None);
        }
    }

    #[test]
    fn libraries_are_refused_before_their_record_exceeds_a_value() {
        let mut libraries = Libraries::default();
        let refused = (0..9).find(|it| libraries.insert(library(it.to_string(), 1 << 20)).is_err());
        assert_eq!(refused, Some(7));
    }
}
