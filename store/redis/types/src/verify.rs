//! Checks a whole collection or paged string.

use std::collections::BTreeSet;

use bytes::Bytes;
use tinykv_command::effects::PageId;
use tinykv_command::value::{CollectionKind, PlacementTime};

use crate::collections::hash::Hash;
use crate::collections::set::Set;
use crate::collections::sorted_set::SortedSet;
use crate::collections::stream::Stream;
use crate::context::Context;
use crate::failure::Failure;
use crate::source::{Source, ValuePart};
use crate::state::{State, Value};
use crate::unit::{Budget, Stop};
use crate::workspace::PAGE_BYTES;

/// The reason a collection did not pass [`verify`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VerifyError {
    /// The source failed, so the collection may be whole.
    #[error("a record cannot be read now")]
    Unavailable,
    /// The head is malformed.
    #[error("the collection's head cannot be decoded")]
    Head,
    /// The pages do not form a tree.
    #[error("a page is missing, malformed, miscounted, out of order or used twice")]
    Pages,
    /// The tree is whole, but its entries are not those of its type.
    #[error("the elements are malformed, or disagree with their index or the head")]
    Elements,
}

/// Reads and checks all records of a raw key, and returns the pages that its head refers to. A whole
/// string or a missing key has none.
pub fn verify(source: &mut dyn Source, key: &Bytes) -> Result<BTreeSet<PageId>, VerifyError> {
    let blame = |fault| {
        move |failure: Box<Failure>| match *failure {
            Failure::Stop(Stop::Unavailable) => VerifyError::Unavailable,
            _ => fault,
        }
    };
    let mut state = State::new(PlacementTime(0), 0, PAGE_BYTES);
    let (key, _) = state.touch(key);
    let cx = &mut Context::new(&mut state, source, Budget::UNLIMITED);
    let value = cx
        .value(key, ValuePart::Metadata)
        .map_err(blame(VerifyError::Head))?;
    if let Value::PagedString { head, .. } = *value {
        cx.string(key).map_err(blame(VerifyError::Pages))?;
        return Ok(head.pages().collect());
    }
    let Value::Collection(tree) = value.clone() else {
        return Ok(BTreeSet::new());
    };
    let pages = tree.check(cx).map_err(blame(VerifyError::Pages))?;
    let checked = match tree.collection.kind {
        CollectionKind::List => Ok(()),
        CollectionKind::Set => Set(*tree).check(cx),
        CollectionKind::Hash => Hash(*tree).check(cx),
        CollectionKind::SortedSet => SortedSet(*tree).check(cx),
        CollectionKind::Stream => Stream(*tree).check(cx),
    };
    checked.map_err(blame(VerifyError::Elements))?;
    Ok(pages)
}
