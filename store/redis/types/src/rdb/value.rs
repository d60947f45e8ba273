//! Reads one value, in any of its encodings.

use bytes::Bytes;
use tinykv_command::value::PlacementTime;

use super::file::Ending;
use super::input::Input;
use super::packed::Packing::{Intset, Listpack, Ziplist};
use super::packed::{Entries, Packing};
use super::{Error, VALKEY_VERSION, tag};
use crate::number;
use crate::portable::Element;

/// Reads a value, and passes its elements on.
pub(super) struct ValueReader<'a, 'b> {
    pub(super) input: &'a mut Input<'b>,
    pub(super) each: &'a mut dyn FnMut(Element) -> Result<(), Error>,
}

impl ValueReader<'_, '_> {
    /// Reads the value of a record with this tag.
    pub(super) fn read(&mut self, tag: u8, version: u16) -> Result<Ending, Error> {
        let ending = match tag {
            tag::STRING => Ending::String(self.input.string()?),
            tag::MODULE => {
                let name = skip_module(self.input)?;
                return Ok(Ending::Unsupported(format!(
                    "the module type {name} is not supported"
                )));
            }
            tag::ARRAY if version < VALKEY_VERSION => {
                skip_array(self.input)?;
                return Ok(Ending::Unsupported(
                    "the type array is not supported".to_owned(),
                ));
            }
            _ => {
                self.collection(tag, version)?;
                Ending::Collection
            }
        };
        Ok(if self.input.has_skipped {
            Ending::Unsupported("a value is longer than 8 MiB".to_owned())
        } else {
            ending
        })
    }

    pub(super) fn emit(&mut self, element: Element) -> Result<(), Error> {
        self.input.charge(element.size())?;
        if self.input.has_skipped {
            Ok(())
        } else {
            (self.each)(element)
        }
    }

    fn collection(&mut self, tag: u8, version: u16) -> Result<(), Error> {
        let is_valkey = version >= VALKEY_VERSION;
        match tag {
            tag::LIST => self.plain(&|input| input.string().map(Element::Item)),
            tag::LIST_ZIPLIST => self.packed(Ziplist, item),
            tag::LIST_ZIPLISTS => {
                (0..self.input.number()?).try_for_each(|_| self.packed(Ziplist, item))
            }
            tag::LIST_LISTPACKS => (0..self.input.number()?).try_for_each(|_| self.list_node()),
            tag::SET => self.plain(&|input| input.string().map(Element::Member)),
            tag::SET_INTSET => self.packed(Intset, member),
            tag::SET_LISTPACK => self.packed(Listpack, member),
            tag::SORTED_SET | tag::SORTED_SET_TEXT => self.plain(&|input| {
                let member = input.string()?;
                let score = match tag {
                    tag::SORTED_SET => f64::from_le_bytes(input.array()?),
                    _ => text_score(input)?,
                };
                Ok(Element::Scored { member, score })
            }),
            tag::SORTED_SET_ZIPLIST => self.packed(Ziplist, scored),
            tag::SORTED_SET_LISTPACK => self.packed(Listpack, scored),
            tag::HASH => self.plain(&|input| Ok(field(input.string()?, input.string()?, None))),
            tag::HASH_ZIPLIST => self.packed(Ziplist, lasting_field),
            tag::HASH_LISTPACK => self.packed(Listpack, lasting_field),
            tag::VALKEY_EXPIRING_HASH if is_valkey => {
                self.plain(&|input| Ok(field(input.string()?, input.string()?, input.time()?)))
            }
            tag::EXPIRING_HASH if !is_valkey => {
                let earliest = self.input.time()?.unwrap_or_default();
                self.plain(&|input| {
                    let time = |ms| earliest.0.saturating_add(ms).min(i64::MAX as u64);
                    let expires_at = input.number()?.checked_sub(1).map(time).map(PlacementTime);
                    Ok(field(input.string()?, input.string()?, expires_at))
                })
            }
            tag::EXPIRING_HASH_LISTPACK if !is_valkey => {
                let _earliest = self.input.time()?;
                self.packed(Listpack, expiring_field)
            }
            tag::STREAM_1 | tag::STREAM_2 | tag::STREAM_3 => self.stream(tag),
            tag::STREAM_4 | tag::STREAM_5 if !is_valkey => self.stream(tag),
            _ => Err(Error::UnknownType { tag }),
        }
    }

    /// Reads a count, and as many elements.
    fn plain(
        &mut self,
        next: &dyn Fn(&mut Input<'_>) -> Result<Element, Error>,
    ) -> Result<(), Error> {
        for _ in 0..self.input.number()? {
            let element = next(self.input)?;
            self.emit(element)?;
        }
        Ok(())
    }

    /// Reads the elements of one packed string.
    fn packed(
        &mut self,
        packing: Packing,
        next: fn(&mut Entries<'_>) -> Result<Element, Error>,
    ) -> Result<(), Error> {
        if let Some(packed) = self.input.packed()? {
            let mut entries = Entries::new(packing, &packed)?;
            while !entries.is_empty() {
                self.emit(next(&mut entries)?)?;
            }
        }
        Ok(())
    }

    fn list_node(&mut self) -> Result<(), Error> {
        match self.input.number()? {
            1 => {
                let item = self.input.string()?;
                self.emit(Element::Item(item))
            }
            2 => self.packed(Listpack, item),
            _ => Err(Error::Malformed("a list's node has an unknown encoding")),
        }
    }
}

/// Skips the data of a module, and returns the name of its type.
pub(super) fn skip_module(input: &mut Input<'_>) -> Result<String, Error> {
    const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let id = input.number()?;
    let letter = |index| char::from(LETTERS[(id >> (58 - 6 * index)) as usize % LETTERS.len()]);
    skip_module_values(input)?;
    Ok((0..9u32).map(letter).collect())
}

pub(super) fn skip_module_values(input: &mut Input<'_>) -> Result<(), Error> {
    loop {
        match input.number()? {
            0 => return Ok(()),
            1 | 2 => input.skip_numbers(1),
            3 => input.array::<4>().map(drop),
            4 => input.array::<8>().map(drop),
            5 => input.string().map(drop),
            _ => Err(Error::Malformed("a module's data has an unknown encoding")),
        }?;
    }
}

/// Skips an array: `count has_cursor [cursor] (index encoding value)*`.
fn skip_array(input: &mut Input<'_>) -> Result<(), Error> {
    let (count, has_cursor) = (input.number()?, input.number()? != 0);
    input.skip_numbers(has_cursor.into())?;
    (0..count).try_for_each(|_| {
        input.skip_numbers(1)?;
        match input.number()? {
            0 | 3 => input.string().map(drop),
            1 | 2 => input.array::<8>().map(drop),
            _ => Err(Error::Malformed(
                "an array's element has an unknown encoding",
            )),
        }
    })
}

fn item(entries: &mut Entries<'_>) -> Result<Element, Error> {
    entries.string().map(Element::Item)
}

fn member(entries: &mut Entries<'_>) -> Result<Element, Error> {
    entries.string().map(Element::Member)
}

fn scored(entries: &mut Entries<'_>) -> Result<Element, Error> {
    Ok(Element::Scored {
        member: entries.string()?,
        score: parse_score(&entries.string()?)?,
    })
}

fn lasting_field(entries: &mut Entries<'_>) -> Result<Element, Error> {
    Ok(field(entries.string()?, entries.string()?, None))
}

fn expiring_field(entries: &mut Entries<'_>) -> Result<Element, Error> {
    let (name, value, ms) = (entries.string()?, entries.string()?, entries.integer()?);
    Ok(field(
        name,
        value,
        (ms > 0).then_some(PlacementTime(ms.cast_unsigned())),
    ))
}

fn field(name: Bytes, value: Bytes, expires_at: Option<PlacementTime>) -> Element {
    Element::Field {
        name,
        value,
        expires_at,
    }
}

fn text_score(input: &mut Input<'_>) -> Result<f64, Error> {
    match input.byte()? {
        254 => Ok(f64::INFINITY),
        255 => Ok(f64::NEG_INFINITY),
        len => parse_score(&input.bytes(len.into())?),
    }
}

fn parse_score(text: &[u8]) -> Result<f64, Error> {
    number::parse_float(text).ok_or(Error::Malformed("a score is not a number"))
}
