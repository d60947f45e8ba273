//! Kept prefixes, whose keys stay in one region: the administrative RPC, and their effect on
//! splits.

use std::collections::BTreeSet;

use bytes::Bytes;
use tinykv_keys::RoutingKey;
use tinykv_proto::placement::{self, Keeping, KeptPrefix};
use tinykv_replica::Region;
use tonic::Status;

use super::Service;
use crate::state::{Command, State};

fn display_key(key: &[u8]) -> RoutingKey {
    RoutingKey::from_stored(key)
}

/// Returns the ids of the regions that contain keys with the prefix.
fn regions_of(state: &State, prefix: &[u8]) -> Vec<u64> {
    let routes = state.routes();
    let start = routes
        .containing(prefix)
        .map_or(prefix, |region| &region.start);
    let holds = |region: &&Region| *region.start <= *prefix || region.start.starts_with(prefix);
    let regions = routes.iter_from(start).take_while(holds);
    regions.map(|region| region.id.0).collect()
}

impl Service {
    pub(super) async fn kept_prefixes(
        &self,
        message: placement::KeepPrefixRequest,
    ) -> Result<placement::KeepPrefixResponse, Status> {
        self.require_leadership().await?;
        let mut header = self.operator_header(message.header.as_ref())?;
        let prefix = Bytes::copy_from_slice(&message.prefix);
        let command = match message.keeping() {
            Keeping::Look => None,
            Keeping::Begin => Some(Command::KeepPrefix { prefix }),
            Keeping::End => Some(Command::ReleasePrefix { prefix }),
        };
        if let Some(command) = command {
            header = self.change(header, &command).await?;
        }
        let state = self.group().state().read();
        let prefixes = state.kept_prefixes().iter().map(|prefix| KeptPrefix {
            prefix: prefix.clone(),
            region_ids: regions_of(&state, prefix),
        });
        Ok(placement::KeepPrefixResponse {
            prefixes: prefixes.collect(),
            header: Some(header),
        })
    }

    /// Returns an error message if one of the manually chosen split keys would divide a kept
    /// prefix.
    pub(super) fn kept_prefix_conflict(&self, keys: &[Bytes]) -> Option<String> {
        let state = self.group().state().read();
        let parted = |key: &Bytes| {
            Some((
                key.clone(),
                state.kept_prefixes().prefix_divided_at(key)?.clone(),
            ))
        };
        let (key, prefix) = keys.iter().find_map(parted)?;
        Some(format!(
            "a split at `{}` would divide the keys of `{prefix}`, which stay in one region; end \
             that with `tinykv-ctl region keep --end {prefix}`",
            display_key(&key),
            prefix = display_key(&prefix),
        ))
    }

    /// Adjusts a region's split keys so that no kept prefix is divided.
    pub(super) fn adjust_split_keys(
        &self,
        region: &Region,
        keys: Vec<Bytes>,
    ) -> Result<Vec<Bytes>, String> {
        let state = self.group().state().read();
        let places = keys
            .into_iter()
            .map(|key| state.kept_prefixes().adjust_split_key(region, key));
        let places: Result<BTreeSet<Bytes>, &Bytes> = places.collect();
        let places = places.map_err(|prefix| {
            format!(
                "region {} holds only keys of `{}`, which stay in one region",
                region.id,
                display_key(prefix)
            )
        })?;
        Ok(places.into_iter().collect())
    }
}
