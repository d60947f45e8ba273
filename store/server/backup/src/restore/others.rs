//! The pass of an exact restore that removes the keys which the backup lacks.

use std::collections::VecDeque;

use bytes::Bytes;
use tinykv_proto::backup::{Family, File, RemoveOthersRequest, RemoveOthersResponse};

use super::{Pass, Restore, contains};
use crate::retry::{RetryPolicy, no_leader, with_retries};
use crate::{Error, file, manifest};

/// Maximum number of kept keys in one request.
const KEPT_KEYS_MAX: usize = 1024;

/// The unread keys of one family, under their new prefix.
struct KeyReader<'a> {
    restore: &'a Restore<'a>,
    /// The present, in the time of the backup's expiries.
    now_ms: u64,
    /// The first is being read if there are blocks.
    files: VecDeque<&'a File>,
    blocks: VecDeque<Bytes>,
    keys: VecDeque<Bytes>,
}

impl Restore<'_> {
    /// Counts the keys under the new prefix that the backup lacks, or in which they have expired by
    /// `now_ms`. Removes them unless the pass only compares.
    pub async fn remove_others(&self, pass: Pass, now_ms: u64) -> Result<u64, Error> {
        if self.prefixes_all_keys() || !manifest::missing(self.manifest).is_empty() {
            return Err(Error::Refused(
                "--exact needs a whole backup, and --prefix if there is --to".to_owned(),
            ));
        }
        let reader = |family: Family| KeyReader {
            restore: self,
            now_ms: now_ms.saturating_sub(self.expiry_delay_ms()),
            files: self
                .files()
                .into_iter()
                .filter(|it| it.family() == family)
                .collect(),
            blocks: VecDeque::new(),
            keys: VecDeque::new(),
        };
        let mut count = 0;
        for family in [Family::Raw, Family::KeyspaceRaw, Family::Transactional] {
            let mut readers = vec![reader(family)];
            readers.extend((family == Family::Raw).then(|| reader(Family::Collections)));
            let mut request = RemoveOthersRequest {
                family: family.into(),
                start_key: self.new_prefix.clone(),
                writes: pass != Pass::Compare,
                ..RemoveOthersRequest::default()
            };
            while let Some(key) = next_key(&mut readers).await? {
                if request.kept.len() == KEPT_KEYS_MAX {
                    request.end_key = key.clone();
                    count += self.remove_in_range(request.clone()).await?;
                    (request.start_key, request.kept) = (key.clone(), Vec::new());
                }
                request.kept.push(key);
            }
            request.end_key = tinykv_keys::prefix_end(&self.new_prefix).into();
            count += self.remove_in_range(request).await?;
        }
        Ok(count)
    }

    async fn remove_in_range(&self, mut request: RemoveOthersRequest) -> Result<u64, Error> {
        let (mut count, mut patience) = (0, RetryPolicy::default());
        loop {
            match self.remove_in_region(request.clone()).await {
                Ok(response) if response.resume_key.is_empty() => return Ok(count + response.keys),
                Ok(response) => {
                    count += response.keys;
                    (request.start_key, patience) = (response.resume_key, RetryPolicy::default());
                }
                Err(error) => {
                    patience.wait(self.cluster, error).await?;
                    let _the_old_routes_may_do = self.cluster.refresh().await;
                }
            }
        }
    }

    async fn remove_in_region(
        &self,
        mut request: RemoveOthersRequest,
    ) -> Result<RemoveOthersResponse, Error> {
        let regions = self.cluster.regions();
        let region = regions
            .iter()
            .find(|it| contains(&it.bounds(), request.family(), &request.start_key))
            .ok_or_else(no_leader)?;
        request.context = region.context();
        let answer = self.cluster.remove_others(region.leader.store_id, request);
        region.check_response::<RemoveOthersRequest>(answer.await?)
    }
}

/// Takes the lowest key of the readers.
async fn next_key(readers: &mut [KeyReader<'_>]) -> Result<Option<Bytes>, Error> {
    for reader in readers.iter_mut() {
        reader.fill().await?;
    }
    let unfinished = readers.iter_mut().filter(|it| !it.keys.is_empty());
    Ok(unfinished
        .min_by(|one, other| one.keys[0].cmp(&other.keys[0]))
        .and_then(|it| it.keys.pop_front()))
}

impl KeyReader<'_> {
    /// Reads until there is a key or no file is left.
    async fn fill(&mut self) -> Result<(), Error> {
        let Restore {
            cluster,
            nearby: place,
            prefix,
            new_prefix,
            ..
        } = self.restore;
        while let Some(&described) = self.files.front().filter(|_| self.keys.is_empty()) {
            let damaged = || place.damage_error(described);
            if self.blocks.is_empty() {
                let contents = with_retries(*cluster, || place.read_file(described)).await?;
                self.blocks = file::verified_blocks(described, contents, place.keys())?
                    .ok_or_else(damaged)?
                    .into();
            }
            for pair in self
                .blocks
                .pop_front()
                .and_then(|it| file::decode_pairs(&it))
                .ok_or_else(damaged)?
            {
                let is_expired = (1..=self.now_ms).contains(&pair.expires_at_ms);
                let is_kept = pair.offset == 0 && !is_expired && !file::is_lock(&pair);
                let rest = pair.key.strip_prefix(&prefix[..]).filter(|_| is_kept);
                self.keys
                    .extend(rest.map(|rest| Bytes::from([new_prefix, rest].concat())));
            }
            self.files.pop_front_if(|_| self.blocks.is_empty());
        }
        Ok(())
    }
}
