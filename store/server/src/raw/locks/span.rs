//! Finds the locks of a committed transaction whose record has only the span of its keys.

use bytes::Bytes;
use tinykv_command::locking::{Lock, Owner, Status};
use tinykv_keys::engine::{self, Kind};
use tinykv_machine::raw::read::{View, ViewError};
use tinykv_machine::{probe, space};
use tinykv_types::call::{Request, Response};

use super::{COMMAND_BYTES_MAX, KEYS_MAX, NO_RESPONSE, Participants};
use crate::raw::RawService;
use crate::raw::keys::check_in_region;
use crate::serve::ServeError;
use crate::serve::call::Destination;
use crate::serve::read::FirstAttempt;
use crate::serve::routing::RegionError;

impl Participants {
    /// Finishes all locks of a committed transaction from `first` to `last`.
    pub(super) async fn finish_span(
        &self,
        owner: &Owner,
        first: &Bytes,
        last: &Bytes,
    ) -> Result<(), RegionError> {
        let mut next = Some(first.clone());
        while let Some(from) = next.filter(|from| from <= last) {
            let Response::Locks(keys, rest) = self
                .ask(&from, Request::FindLocks(owner.clone(), from.clone()))
                .await?
            else {
                return Err(NO_RESPONSE);
            };
            self.finish(owner, Status::Committed, &[keys]).await?;
            next = rest;
        }
        probe::hit("span_of_locks_swept");
        Ok(())
    }
}

impl RawService {
    pub(crate) async fn find_locks(
        &self,
        to: &Destination,
        owner: Owner,
        from: Bytes,
    ) -> Result<Response, ServeError> {
        let key = from.clone();
        self.read(
            &to.target,
            to.deadline,
            FirstAttempt::Disk,
            |region| check_in_region(to.space, region, [&key]),
            move |view| find(view, &owner, &from),
            |_, traffic| traffic.on_read(1, 1, 0),
        )
        .await
    }
}

fn find(view: &View<'_>, owner: &Owner, from: &[u8]) -> Result<Response, ViewError> {
    let range = engine::region_range(Kind::RawLock, &space::bounds(view.region))
        .expect("the region has a raw key");
    let mut iter = view.snapshot.iter(&engine::raw_lock(from), &range.end)?;
    let (mut keys, mut bytes) = (Vec::new(), 0);
    while iter.next()? {
        let key = Bytes::copy_from_slice(&iter.key()[1..]);
        if keys.len() == KEYS_MAX || bytes > COMMAND_BYTES_MAX {
            return Ok(Response::Locks(keys, Some(key)));
        }
        bytes += key.len();
        if Lock::decode(&iter.value())?.owner == *owner {
            keys.push(key);
        }
    }
    let end = Some(range.end).filter(|end| *end != Kind::RawLock.range().end);
    Ok(Response::Locks(
        keys,
        end.map(|end| Bytes::from(end).slice(1..)),
    ))
}
