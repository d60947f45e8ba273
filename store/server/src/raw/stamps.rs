//! The calls that read keys with [stamps](tinykv_command::stamp) and validate them, in one region.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_command::locking::{Claim, Owner, Serial};
use tinykv_command::stamp::Stamp;
use tinykv_machine::limits::{self, RequestError};
use tinykv_machine::raw::read::{View, ViewError};
use tinykv_machine::raw::stamps::{StampedValue, StoredReads};
use tinykv_machine::space::Space;
use tinykv_node::regions::traffic::Traffic;
use tinykv_node::regions::traffic::reservoir::Span;
use tinykv_proto::store as pb;
use tinykv_replica::Region;

use super::RawService;
use super::keys::check_in_region;
use super::locks::KEYS_MAX;
use crate::serve::ServeError;
use crate::serve::call::{Call, Destination};
use crate::serve::read::FirstAttempt;
use crate::serve::routing::RegionError;

/// The step in which a store confirms that its replica is up to date.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Confirmation {
    /// The read, which is then linearizable by itself.
    InRead,
    /// The validation that follows. An outdated value then counts as changed.
    InValidation,
}

impl Confirmation {
    /// Converts a request's field `is_validated`.
    pub(crate) fn of(is_validated: bool) -> Confirmation {
        if is_validated {
            Confirmation::InValidation
        } else {
            Confirmation::InRead
        }
    }
}

impl Call for pb::RawReadStoredRequest {
    type Service = RawService;

    const IS_READ: bool = true;

    async fn execute(
        self,
        calls: &RawService,
        deadline: Duration,
    ) -> Result<pb::RawReadStoredResponse, ServeError> {
        let to = Destination::new(self.context.as_ref(), "", deadline)?;
        let reads = calls.read_stored(&to, &self).await?;
        let to_proto = |StampedValue { stamp, value }| pb::StoredRead {
            stamp: stamp.encode(),
            stored: value.map_or_else(Bytes::new, |it| it.encode()),
        };
        let states = reads.states.into_iter();
        Ok(pb::RawReadStoredResponse {
            reads: Vec::from_iter(states.map(|it| it.map(to_proto).unwrap_or_default())),
            time_ms: reads.time.0,
            ..pb::RawReadStoredResponse::default()
        })
    }
}

impl Call for pb::RawValidateRequest {
    type Service = RawService;

    const IS_READ: bool = true;

    async fn execute(
        self,
        calls: &RawService,
        deadline: Duration,
    ) -> Result<pb::RawValidateResponse, ServeError> {
        let mut to = Destination::new(self.context.as_ref(), "", deadline)?
            .at_any_replica(self.context.as_ref());
        to.target.staleness_max = to.target.staleness_max.map(|_| Duration::ZERO);
        let holder = (!self.holder_primary.is_empty()).then_some(Owner {
            primary: self.holder_primary,
            serial: Serial(self.holder_serial),
        });
        let decode = |it: pb::StampedKey| (it.key, Stamp::decode(&it.stamp).unwrap_or_default());
        let reads = self.keys.into_iter().map(decode).collect();
        Ok(pb::RawValidateResponse {
            changed: calls.validate(&to, reads, holder).await?,
            ..pb::RawValidateResponse::default()
        })
    }
}

impl RawService {
    /// Reads the leading keys of a request that are in the region.
    pub(super) async fn read_stored(
        &self,
        to: &Destination,
        request: &pb::RawReadStoredRequest,
    ) -> Result<StoredReads, ServeError> {
        let keys = || request.keys.iter().map(|it| &it.key);
        check_keys(to.space, keys())?;
        let claim = |it: &pb::StoredKey| Claim {
            key: it.key.clone(),
            needs_payload: it.needs_payload,
        };
        let claims: Arc<[Claim]> = request.keys.iter().map(claim).collect();
        let bytes_max = (request.bytes_max > 0).then_some(request.bytes_max as usize);
        let tree = self.tree();
        self.read_stamped(
            to,
            Confirmation::of(request.is_validated),
            FirstAttempt::Memory,
            |region| check_in_region(Space::Plain, region, keys().take(1)),
            move |view| view.read_stored(tree, &claims, bytes_max),
            |reads, traffic| {
                let count = reads.states.len();
                traffic.on_read(count as u64, count as u64, reads.bytes as u64);
                if traffic.is_watched() {
                    let read = keys().take(count);
                    traffic.sample(read.map(|key| Span::key(&Space::Plain.engine_key(key))));
                }
            },
        )
        .await
    }

    /// Returns for each leading key in the region whether it may have changed since its read. The locks of
    /// `holder` are no change. The first step has counted the keys as traffic.
    pub(super) async fn validate(
        &self,
        to: &Destination,
        reads: Arc<[(Bytes, Stamp)]>,
        holder: Option<Owner>,
    ) -> Result<Vec<bool>, ServeError> {
        check_keys(to.space, reads.iter().map(|(key, _)| key))?;
        let (tree, first) = (self.tree(), reads.first().map(|(key, _)| key.clone()));
        self.read(
            &to.target,
            to.deadline,
            FirstAttempt::Memory,
            |region| check_in_region(Space::Plain, region, &first),
            move |view| view.validate(tree, &reads, holder.as_ref()),
            |_, _| {},
        )
        .await
    }

    /// Like [`Calls::read`](crate::serve::Calls::read), for a read that returns stamps.
    pub(super) async fn read_stamped<T: Send + 'static>(
        &self,
        to: &Destination,
        confirmation: Confirmation,
        first: FirstAttempt,
        inside: impl Fn(&Arc<Region>) -> Result<(), RegionError> + Sync,
        work: impl Fn(&View<'_>) -> Result<T, ViewError> + Clone + Send + 'static,
        count: impl Fn(&T, &Traffic),
    ) -> Result<T, ServeError> {
        let (target, deadline) = (&to.target, to.deadline);
        if confirmation == Confirmation::InValidation {
            let read =
                self.read_unconfirmed(target, deadline, first, &inside, work.clone(), &count);
            match Box::pin(read).await {
                // No validation follows a refusal, which an outdated value may have caused.
                Err(ServeError::Refused(_)) => {}
                read => return read.map(|(answer, _)| answer),
            }
        }
        self.read(target, deadline, first, inside, work, count)
            .await
    }
}

fn check_keys<'a>(
    space: Space,
    mut keys: impl ExactSizeIterator<Item = &'a Bytes>,
) -> Result<(), RequestError> {
    if space == Space::Keyspace {
        return Err(RequestError::Unsupported("stamps of a keyspace's raw keys"));
    }
    limits::check_key_count(keys.len(), KEYS_MAX)?;
    keys.try_for_each(|key| space.check_key(key))
}
