//! The checks that precede an operator's order.

use std::collections::BTreeSet;

use bytes::Bytes;
use tinykv_archive::Archive;
use tinykv_backup::Error;
use tinykv_command::locking;
use tinykv_keys::Bounds;
use tinykv_keys::engine::Kind;
use tinykv_lsm::Snapshot;
use tinykv_machine::archive;
use tinykv_mutants::{Mutant, planted};
use tinykv_proto::archive::{ArchiveResponse, Inspect};
use tinykv_transaction::record::Lock;

use super::ArchiveService;
use crate::serve::ServeError;

/// Maximum number of named keys in a response.
const NAMED_KEYS_MAX: usize = 4096;

impl ArchiveService {
    pub(super) async fn inspect(
        &self,
        url: &str,
        inspect: Inspect,
    ) -> Result<ArchiveResponse, ServeError> {
        if !url.is_empty() {
            let place = self.shared.platform.backup_place(url)?;
            place.keys().require(inspect.key_id, url)?;
            if !inspect.creates {
                Archive::open(place.clone()).await?;
            }
            if inspect.writes {
                let archive = Archive::claim(place, self.shared.cluster.id).await?;
                let number = self.shared.platform.env().random_u64();
                archive.check_storage(number).await?;
                if inspect.creates {
                    archive.place.renew_marker().await.map_err(|error| {
                        Error::Refused(format!("{error}\nan archive must be able to replace files, which a retention policy may forbid"))
                    })?;
                }
                if inspect.left_series != 0 {
                    archive.mark_left(inspect.left_series).await?;
                }
            }
        }
        let is_closed = self.shared.cluster.role.is_closed();
        let snapshot = self.shared.platform.lsm().snapshot();
        self.on_pool(move || {
            let mut response = ArchiveResponse {
                is_closed,
                ..ArchiveResponse::default()
            };
            for range in archive::archived_ranges(&Bounds::ALL) {
                let mut keys = snapshot.iter(&range.start, &range.end)?.with_headers_only();
                response.has_data |= keys.next()?;
            }
            if !inspect.prefixes.is_empty() && !planted(Mutant::PrefixWithoutPrimaries) {
                response.named_keys = named_keys(&snapshot, &inspect.prefixes)?;
            }
            Ok(response)
        })
        .await
    }
}

/// Returns the keys outside `prefixes` on which the outcomes of locks depend.
fn named_keys(snapshot: &Snapshot, prefixes: &[Bytes]) -> Result<Vec<Bytes>, ServeError> {
    let mut keys = BTreeSet::new();
    for kind in [Kind::RawLock, Kind::Lock] {
        let mut iter = snapshot.iter(&kind.range().start, &kind.range().end)?;
        while keys.len() < NAMED_KEYS_MAX && iter.next()? {
            let named = match kind {
                Kind::RawLock => locking::Lock::decode(&iter.value())
                    .map(|it| vec![it.owner.primary])
                    .ok(),
                _ => Lock::decode(&iter.value())
                    .map(|it| [vec![it.primary], it.secondaries].concat())
                    .ok(),
            };
            let outside = named
                .into_iter()
                .flatten()
                .filter(|key| !prefixes.iter().any(|it| key.starts_with(it)));
            keys.extend(outside.map(|key| Bytes::copy_from_slice(&key)));
        }
    }
    Ok(keys.into_iter().collect())
}
