//! The fields of every request, as the .proto files declare them.
//!
//! The generator writes the tables. Servers use them to [measure](crate::footprint) a request before they
//! decode it, and tests to build requests for every method.

/// A message that a request may contain.
pub trait Shaped {
    /// The message's shape. It is a constant, so a message that contains itself does not compile, and a walk
    /// over a shape has a fixed depth.
    const SHAPE: &'static Shape;
}

/// The layout of a message.
#[derive(Debug)]
pub struct Shape {
    /// The size of the decoded struct in bytes.
    pub bytes: usize,
    /// The fields, in the order of their numbers.
    pub fields: &'static [Field],
}

/// A field of a message.
#[derive(Debug)]
pub struct Field {
    /// The number on the wire.
    pub number: u32,
    /// The name in the .proto file.
    pub name: &'static str,
    /// Whether the field is a list.
    pub is_repeated: bool,
    /// The type of the field, or of its entries.
    pub kind: Kind,
}

/// The type of a field.
#[derive(Clone, Copy, Debug)]
pub enum Kind {
    /// An integer, a `bool` or an enum.
    Varint,
    /// A number that has this many bytes on the wire.
    Fixed(usize),
    /// Bytes, which share the buffer of the request.
    Bytes,
    /// A string, which is copied.
    String,
    /// A message.
    Message(&'static Shape),
}

/// An RPC.
#[derive(Debug)]
pub struct Method {
    /// The path, `/PACKAGE.SERVICE/METHOD`.
    pub path: &'static str,
    /// Whether a call sends a stream of requests.
    pub streams_requests: bool,
    /// The shape of a request.
    pub request: &'static Shape,
}

impl Method {
    /// Returns all RPCs, in the order of their paths.
    pub fn all() -> &'static [Method] {
        METHODS
    }

    /// Returns the RPC with this path.
    pub fn find(path: &str) -> Option<&'static Method> {
        let at = METHODS.binary_search_by_key(&path, |it| it.path).ok()?;
        Some(&METHODS[at])
    }
}

impl Shape {
    /// Returns the field with this number.
    pub fn field(&self, number: u32) -> Option<&'static Field> {
        let fields = self.fields;
        let at = fields.binary_search_by_key(&number, |it| it.number).ok()?;
        Some(&fields[at])
    }
}

impl Field {
    const fn single(number: u32, name: &'static str, kind: Kind) -> Field {
        Field {
            number,
            name,
            is_repeated: false,
            kind,
        }
    }

    const fn repeated(number: u32, name: &'static str, kind: Kind) -> Field {
        Field {
            is_repeated: true,
            ..Field::single(number, name, kind)
        }
    }
}

include!("generated/shapes.rs");
