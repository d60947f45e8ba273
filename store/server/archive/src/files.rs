//! Reads and writes the files of an archive.

use bytes::Bytes;
use prost::Message;
use tinykv_backup::file::sha256;
use tinykv_backup::{Error, FILE_BYTES_MAX, Keys, Location};
use tinykv_mutants::{Mutant, planted};
use tinykv_proto::archive::{Base, Batch, Segment};
use tinykv_proto::backup::File;

use crate::BaseName;
use crate::ranges::Positions;

/// The kind of contents that the marker names.
const CONTENTS: &str = "an archive (format 1)";

const HASH_LEN: usize = 64;

/// Maximum size of a file after decompression.
const TEXT_BYTES_MAX: u64 = 512 << 20;

/// An archive in a directory or a bucket. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Archive {
    /// The storage.
    pub place: Location,
}

impl Archive {
    /// Each batch with a multiple of this number has all positions.
    pub const FULL_BATCH_INTERVAL: u64 = 64;

    /// Opens an existing archive.
    pub async fn open(place: Location) -> Result<Archive, Error> {
        match place.contents().await? {
            contents if contents == CONTENTS => Ok(Archive { place }),
            other => Err(Error::Refused(format!(
                "{} holds {other}, not {CONTENTS}: give the URL of `archive start`",
                place.url()
            ))),
        }
    }

    /// Creates or opens a cluster's archive.
    pub async fn claim(place: Location, cluster_id: u64) -> Result<Archive, Error> {
        place.claim_for(CONTENTS, cluster_id).await?;
        Ok(Archive { place })
    }

    /// Checks that the storage can be written, and has conditional writes. `number` must be unique.
    pub async fn check_storage(&self, number: u64) -> Result<(), Error> {
        let (place, name) = (&self.place, format!("probes/{number:016x}"));
        if let Err(Error::Refused(error)) = place.get(&name).await {
            return Err(Error::Refused(format!(
                "{error}\nan archive needs permission to list, or a missing file looks forbidden"
            )));
        }
        place.put(&name, "1".into()).await?;
        let is_replaced = place.create(&name, "2".into()).await?;
        let _the_credentials_may_not_delete = place.delete(&name).await;
        if is_replaced {
            return Err(Error::Refused(format!(
                "{} ignores conditional writes, which an archive needs: upgrade the storage",
                place.url()
            )));
        }
        Ok(())
    }

    /// Replaces a marker that the storage has expired, if the cluster's last batch is still there.
    pub(crate) async fn restore_marker(&self, cluster_id: u64, batch: u64) -> Result<(), Error> {
        let is_encrypted = self.key_id(batch).await? != 0;
        if self.has_batch(batch).await? && is_encrypted != self.place.keys().is_empty() {
            self.place.restore_marker(CONTENTS, cluster_id).await?;
        }
        Ok(())
    }

    /// Records that the primary has stopped archiving after a series.
    pub async fn mark_left(&self, series: u64) -> Result<(), Error> {
        let name = format!("left/{series}");
        self.place.create(&name, Bytes::new()).await.map(drop)
    }

    /// Returns whether the primary has stopped archiving after a series.
    pub async fn has_left(&self, series: u64) -> Result<bool, Error> {
        Ok(self.place.head(&format!("left/{series}")).await?.is_some())
    }

    /// Returns the numbers of the batches above `after`, in order.
    pub async fn batch_numbers(&self, after: u64) -> Result<Vec<u64>, Error> {
        let names = self.names("batches", &batch_name(after)).await?;
        Ok(names.iter().filter_map(|it| it.parse().ok()).collect())
    }

    /// Returns whether a batch exists.
    pub async fn has_batch(&self, number: u64) -> Result<bool, Error> {
        Ok(self.place.head(&batch_path(number)).await?.is_some())
    }

    /// Reads a batch. Returns `None` if it is missing, damaged, or the copy of another.
    pub async fn find_batch(&self, number: u64) -> Result<Option<Batch>, Error> {
        Ok(self
            .read::<Batch>(&batch_path(number))
            .await?
            .filter(|it| !it.cuts.is_empty() && [0, number].contains(&it.number)))
    }

    /// Reads a batch that should exist, and otherwise marks a gap.
    pub async fn batch(&self, number: u64) -> Result<Batch, Error> {
        match self.find_batch(number).await? {
            Some(batch) => Ok(batch),
            None => Err(self.damage(&batch_name(number), &batch_path(number)).await),
        }
    }

    /// Reads a batch, and adds the positions and the configuration that it inherits. Returns `None` if
    /// one of the batches is missing or damaged.
    pub async fn full_batch(&self, number: u64) -> Result<Option<Batch>, Error> {
        let mut chain: Vec<Batch> = Vec::new();
        while chain.last().is_none_or(|it| !it.is_full) {
            let Some(batch) = self.find_batch(number - chain.len() as u64).await? else {
                return Ok(None);
            };
            chain.push(Batch {
                segments: Vec::new(),
                ..batch
            });
        }
        let mut positions = Positions::default();
        for batch in chain.iter_mut().rev() {
            positions.advance(&batch.positions.drain(..).collect());
        }
        Ok(Some(Batch {
            positions: positions.iter().cloned().collect(),
            configuration: chain.iter().find_map(|it| it.configuration.clone()),
            ..chain.swap_remove(0)
        }))
    }

    /// Creates a batch, and returns whether its number was free.
    pub async fn append(&self, number: u64, batch: &Batch) -> Result<bool, Error> {
        if batch.is_first && number > 1 {
            self.mark_gap(&batch_name(number)).await?;
        }
        if planted(Mutant::BatchOverwritten) {
            return self.write(&batch_path(number), batch).await.map(|()| true);
        }
        self.place
            .create(&batch_path(number), self.encode(batch)?)
            .await
    }

    /// Reads a base that should exist, and otherwise marks it as damaged.
    pub async fn base(&self, name: &BaseName) -> Result<Base, Error> {
        match self
            .read::<Base>(&name.path())
            .await?
            .filter(|it| it.after == name.after)
        {
            Some(base) => Ok(base),
            None => Err(self.damage(&name.to_string(), &name.path()).await),
        }
    }

    /// Stores the file of a segment. Batch 0 stands for a base, which shares an equal file unless that is
    /// from before `rewrite_before_ms`.
    pub async fn write_file(
        &self,
        batch: u64,
        segment: &Segment,
        contents: Bytes,
        rewrite_before_ms: u64,
    ) -> Result<(), Error> {
        match batch {
            0 => {
                let file = File {
                    size: contents.len() as u64,
                    ..base_file(segment)
                };
                self.place
                    .renew_file(&file, contents, rewrite_before_ms)
                    .await
                    .map(drop)
            }
            _ => self.place.put(&file_path(batch, segment), contents).await,
        }
    }

    /// Returns the stored bytes of a segment's file, or none if it is missing.
    pub async fn read_file(&self, batch: u64, segment: &Segment) -> Result<Bytes, Error> {
        Ok(self
            .place
            .get(&file_path(batch, segment))
            .await?
            .unwrap_or_default())
    }

    /// Returns the id of the key that encrypts a batch, or 0 if it is plain.
    pub async fn key_id(&self, batch: u64) -> Result<u64, Error> {
        let stored = self
            .place
            .get(&batch_path(batch))
            .await?
            .unwrap_or_default();
        Ok(Keys::id_of(stored.get(HASH_LEN..).unwrap_or_default()))
    }

    /// Verifies, decrypts and decompresses stored bytes. Returns `None` if they are damaged.
    pub fn unpack(&self, hash: &[u8], stored: Bytes) -> Result<Option<Bytes>, Error> {
        if sha256(&stored).as_bytes() != hash {
            return Ok(None);
        }
        Ok(self
            .place
            .keys()
            .decrypt(stored, self.place.url())?
            .and_then(|packed| {
                let size = zstd::zstd_safe::get_frame_content_size(&packed).ok()??;
                Some(
                    zstd::bulk::decompress(&packed, size.min(TEXT_BYTES_MAX) as usize)
                        .ok()?
                        .into(),
                )
            }))
    }

    /// Marks the batch or `base` of a damaged file, and returns the error for it.
    pub async fn mark_damaged(&self, batch: u64, base: &str, segment: &Segment) -> Error {
        let path = file_path(batch, segment);
        if batch > 0 {
            return self.damage(&batch_name(batch), &path).await;
        }
        let _is_worded_for_backups = self.place.mark_damaged(&base_file(segment)).await;
        self.damage(base, &path).await
    }

    /// Marks a batch or a base that does not continue the files before it, and returns the error for it.
    pub(crate) async fn mark_foreign(&self, name: &str, subject: &str) -> Error {
        let _the_credentials_may_only_read = self.mark_gap(name).await;
        Error::Refused(format!(
            "{subject} of {} breaks the history, which leaves a gap: the cluster or the archive has gone back in time",
            self.place.url()
        ))
    }

    /// Writes a message.
    pub async fn write(&self, path: &str, message: &impl Message) -> Result<(), Error> {
        self.place.put(path, self.encode(message)?).await
    }

    /// Reads a message. Returns `None` if it is missing or damaged, or if it should be encrypted and is not.
    pub(crate) async fn read<M: Message + Default>(&self, path: &str) -> Result<Option<M>, Error> {
        let mut stored = self.place.get(path).await?.unwrap_or_default();
        let hash = stored.split_to(stored.len().min(HASH_LEN));
        // Messages have the hashes of all other files, so their key vouches for those too (B14).
        if stored.is_empty() || Keys::id_of(&stored) == 0 && self.place.is_encrypted().await? {
            return Ok(None);
        }
        Ok(self
            .unpack(&hash, stored)?
            .and_then(|text| M::decode(text).ok()))
    }

    /// Returns the sorted names in a folder, from the first after `offset` on.
    pub(crate) async fn names(&self, folder: &str, offset: &str) -> Result<Vec<String>, Error> {
        let paths = self.place.paths(folder, offset).await?;
        Ok(paths
            .iter()
            .filter_map(|it| Some(it.get(folder.len() + 1..)?.to_owned()))
            .collect())
    }

    /// Fails if a reader would take the message for damaged because of its size.
    fn encode(&self, message: &impl Message) -> Result<Bytes, Error> {
        let text = message.encode_to_vec();
        let stored = pack(&text, self.place.keys());
        if text.len() as u64 > TEXT_BYTES_MAX || (HASH_LEN + stored.len()) as u64 > FILE_BYTES_MAX {
            return Err(Error::Refused(format!(
                "the cluster is too large for {}: an archive holds about 6 TB",
                self.place.url()
            )));
        }
        Ok([sha256(&stored).as_bytes(), &stored].concat().into())
    }

    async fn mark_gap(&self, name: &str) -> Result<(), Error> {
        self.place.put(&format!("gaps/{name}"), Bytes::new()).await
    }

    async fn damage(&self, owner: &str, path: &str) -> Error {
        let _the_credentials_may_only_read = self.mark_gap(owner).await;
        Error::Refused(format!(
            "{}/{path} is damaged or missing, which leaves a gap",
            self.place.url()
        ))
    }
}

/// Compresses and encrypts a file.
pub(crate) fn pack(text: &[u8], keys: &Keys) -> Bytes {
    keys.encrypt(
        zstd::bulk::compress(text, 1)
            .expect("any bytes can be compressed")
            .into(),
    )
}

pub(crate) fn batch_name(number: u64) -> String {
    format!("{number:012}")
}

fn batch_path(number: u64) -> String {
    format!("batches/{}", batch_name(number))
}

fn file_path(batch: u64, segment: &Segment) -> String {
    match batch {
        0 => format!("data/{}", segment.file),
        _ => format!("changes/{}-{}", batch_name(batch), segment.file),
    }
}

fn base_file(segment: &Segment) -> File {
    File {
        sha256: segment.file.clone(),
        ..File::default()
    }
}
