//! One site's way to the archive, with its faults.

use std::sync::{Mutex, MutexGuard, PoisonError};

use tinykv_archive::Archive;
use tinykv_backup::{Error, Keys, Location, Restriction};

/// The storage as all processes of a site see it.
#[derive(Debug)]
pub(crate) struct Storage(Mutex<View>);

/// The present state of a site's storage.
#[derive(Clone, Debug)]
pub(crate) struct View {
    /// The files, with the site's keys.
    pub(crate) place: Location,
    pub(crate) restriction: Option<Restriction>,
    /// Whether no request ends, whatever the restriction.
    pub(crate) is_silent: bool,
    /// Whether the site sees an empty directory instead, as without its mount.
    pub(crate) is_lost: bool,
    /// Whether the file with the keys is unreadable.
    pub(crate) lacks_keys: bool,
}

impl Storage {
    pub(super) fn new() -> Storage {
        Storage(Mutex::new(View {
            place: Location::in_memory(),
            restriction: None,
            is_silent: false,
            is_lost: false,
            lacks_keys: false,
        }))
    }

    pub(crate) fn view(&self) -> MutexGuard<'_, View> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ends all faults.
    pub(crate) fn heal(&self) {
        let mut view = self.view();
        (view.is_silent, view.is_lost, view.lacks_keys) = (false, false, false);
        view.restriction = None;
    }

    /// Returns the archive for checks, which meet no fault.
    pub(crate) fn archive(&self) -> Archive {
        Archive {
            place: self.view().place.clone(),
        }
    }

    /// Opens the archive for a process.
    pub(crate) fn open(&self) -> Result<Location, Error> {
        let View {
            place, lacks_keys, ..
        } = self.view().clone();
        if lacks_keys {
            return Err(Error::Refused("the key file is unreadable".to_owned()));
        }
        Ok(self.open_without_keys().with_keys(place.keys().clone()))
    }

    pub(crate) fn open_without_keys(&self) -> Location {
        let view = self.view().clone();
        let place = if view.is_lost {
            Location::in_memory()
        } else {
            view.place
        };
        let restriction = view.is_silent.then_some(Restriction::Silent);
        place
            .with_restriction(restriction.or(view.restriction))
            .with_keys(Keys::default())
    }
}
