//! Reads and writes whole values.

use bytes::Bytes;
use tinykv_command::value::{CollectionKind, PlacementTime};
use tinykv_mutants::{Mutant, planted};

use super::Context;
use super::session::Access;
use crate::failure::{Failure, Outcome, wrong_type};
use crate::source::ValuePart;
use crate::state::{Key, Value};
use crate::tree::Tree;
use crate::unit::Stop;
use crate::workspace::StringForm;

impl Context<'_> {
    pub(crate) fn exists(&mut self, key: Key) -> Outcome<bool> {
        Ok(!matches!(
            self.value(key, ValuePart::Metadata)?,
            Value::Missing
        ))
    }

    pub(crate) fn expiry(&mut self, key: Key) -> Outcome<Option<PlacementTime>> {
        Ok(self.value(key, ValuePart::Metadata)?.expires_at())
    }

    /// Returns the kind of a collection, or `None` for a string or a missing key.
    pub(crate) fn kind(&mut self, key: Key) -> Outcome<Option<CollectionKind>> {
        Ok(match self.value(key, ValuePart::Metadata)? {
            Value::Collection(tree) => Some(tree.collection.kind),
            _ => None,
        })
    }

    /// Returns a string, or `None` for a missing key. Fails for a collection.
    pub(crate) fn string(&mut self, key: Key) -> Outcome<Option<Bytes>> {
        match self.value(key, ValuePart::Payload)? {
            Value::Collection(_) => Err(wrong_type()),
            _ => self.string_or_none(key),
        }
    }

    /// Returns a string, or `None` for anything else.
    pub(crate) fn string_or_none(&mut self, key: Key) -> Outcome<Option<Bytes>> {
        Ok(match self.value(key, ValuePart::Payload)? {
            Value::String { payload, .. } => payload.clone(),
            Value::PagedString { .. } => Some(self.substring(key, 0..u64::MAX)?),
            _ => None,
        })
    }

    /// Returns a collection, which is empty for a missing key. Fails for another type.
    pub(crate) fn tree(&mut self, word: &Bytes, kind: CollectionKind) -> Outcome<Tree> {
        let key = self.key(word)?;
        match self.value(key, ValuePart::Metadata)? {
            Value::Missing => Ok(Tree::new(self, key, kind)),
            Value::Collection(tree) if tree.collection.kind == kind => Ok(Tree::clone(tree)),
            _ => Err(wrong_type()),
        }
    }

    /// Deletes a key of any type, and returns an empty collection to save in its place.
    pub(crate) fn replace_with_empty_tree(
        &mut self,
        word: &Bytes,
        kind: CollectionKind,
    ) -> Outcome<Tree> {
        let key = self.key(word)?;
        self.delete(key)?;
        Ok(Tree::new(self, key, kind))
    }

    /// Makes a changed tree the value of its key, with a new revision. An emptied one deletes the key.
    pub(crate) fn save(&mut self, mut tree: Tree) -> Outcome<()> {
        if !tree.is_changed {
            return Ok(());
        }
        if tree.is_absent() {
            // Emptying the tree has freed its pages.
            return self.write(tree.key, Value::Missing);
        }
        tree.check_size(match self.value(tree.key, ValuePart::Metadata)? {
            Value::Collection(old) => old.size(),
            _ => 0,
        })?;
        if !planted(Mutant::RevisionKept) {
            tree.revision = self.state.random.bits();
        }
        tree.is_changed = false;
        self.write(tree.key, Value::Collection(Box::new(tree)))
    }

    /// Deletes a key. Returns whether it existed.
    pub(crate) fn delete(&mut self, key: Key) -> Outcome<bool> {
        match self.value(key, ValuePart::Metadata)? {
            Value::Missing => return Ok(false),
            Value::Collection(tree) => Tree::clone(tree).discard(self)?,
            &Value::PagedString { head, .. } => self.discard_pages(key, head)?,
            _ => {}
        }
        self.write(key, Value::Missing)?;
        Ok(true)
    }

    /// Like [`Context::delete`], but also deletes a string whose payload is damaged.
    pub(crate) fn delete_even_if_damaged(&mut self, key: Key) -> Outcome<bool> {
        let Err(failure) = self.value(key, ValuePart::Metadata).map(drop) else {
            return self.delete(key);
        };
        if !matches!(*failure, Failure::Stop(Stop::Unavailable)) {
            return Err(failure);
        }
        let recovered = self.source.recover_for_removal(self.state.raw_key(key));
        let existed = recovered.map_err(|_| failure)?;
        self.session.check(Access::Write, self.state.raw_key(key))?;
        // The value stays unread, so after a rollback the next command meets the damage again.
        self.state.change_value(key, Value::Missing);
        self.check_written()?;
        Ok(existed)
    }

    /// Replaces a value of any type by a string. An expiry that has passed deletes the key.
    pub(crate) fn set_string(
        &mut self,
        key: Key,
        payload: Bytes,
        expires_at: Option<PlacementTime>,
    ) -> Outcome<()> {
        self.delete(key)?;
        if self.has_passed(expires_at) {
            Ok(())
        } else {
            self.write(
                key,
                Value::String {
                    payload: Some(payload),
                    expires_at,
                },
            )
        }
    }

    /// Sets or removes the expiry of a key, if it exists. An expiry that has passed deletes the key.
    pub(crate) fn set_expiry(
        &mut self,
        key: Key,
        expires_at: Option<PlacementTime>,
    ) -> Outcome<()> {
        if self.has_passed(expires_at) {
            return self.delete(key).map(drop);
        }
        match self.value(key, ValuePart::Payload)?.clone() {
            // Most strings get one expiry and are then only read, which is faster from one record.
            Value::String {
                payload,
                expires_at: None,
            } => self.write(
                key,
                Value::String {
                    payload,
                    expires_at,
                },
            ),
            Value::PagedString { head, .. } if self.state.string_form == StringForm::Paged => {
                self.write(key, Value::PagedString { head, expires_at })
            }
            Value::String { .. } | Value::PagedString { .. } => {
                let string = self.substring(key, 0..u64::MAX)?;
                self.write_editable(key, string, expires_at)
            }
            Value::Collection(mut tree) => {
                (tree.expires_at, tree.is_changed) = (expires_at, true);
                self.save(*tree)
            }
            Value::Unread | Value::Missing => Ok(()),
        }
    }

    /// Copies a value with its expiry to another key, and replaces the value there.
    pub(crate) fn copy(&mut self, from: Key, to: Key) -> Outcome<()> {
        self.delete(to)?;
        match self.value(from, ValuePart::Payload)?.clone() {
            Value::Collection(tree) => {
                let copy = tree.copy_to(self, to)?;
                self.save(copy)
            }
            Value::PagedString { expires_at, .. } => {
                let string = self.substring(from, 0..u64::MAX)?;
                self.write_editable(to, string, expires_at)
            }
            value => self.write(to, value),
        }
    }

    fn has_passed(&self, time: Option<PlacementTime>) -> bool {
        time.is_some_and(|time| time <= self.state.now)
    }

    pub(super) fn write(&mut self, key: Key, value: Value) -> Outcome<()> {
        self.session.check(Access::Write, self.state.raw_key(key))?;
        self.value(key, ValuePart::Metadata)?;
        self.state.change_value(key, value);
        self.check_written()
    }
}
