//! The files by which a promotion stops the old primary, and learns that it has stopped (B11).
//!
//! A primary draws a secret for its current history. Its stores keep it, and its batches carry it to the
//! standbys, encrypted like all their contents. The fence's names and contents are hashes of that secret.
//! A store thus needs no key to recognize its fence, and a fence of any other history means nothing to it.
//!
//! | name | contents |
//! | --- | --- |
//! | `fences/ID` | the proof, the promoted cluster's id, and a number that is new with each promotion |
//! | `fences/ID-PROOF` | empty; for stores that can list but not read |
//! | `fences/ID-stopped` | a hash of the secret and of `fences/ID` |

use bytes::Bytes;
use tinykv_backup::file::sha256;
use tinykv_backup::{Error, Location};

/// The number of hexadecimal digits of a hash that are used.
const DIGITS: usize = 32;

/// The fence of one history in an archive.
#[derive(Clone, Debug)]
pub struct Fence {
    place: Location,
    secret: Bytes,
}

impl Fence {
    /// Creates the handle. `place` needs no keys.
    pub fn new(place: Location, secret: Bytes) -> Fence {
        Fence { place, secret }
    }

    /// Returns whether a promotion has raised the fence. It needs permission to read or to list.
    pub async fn is_raised(&self) -> Result<bool, Error> {
        match self.read().await {
            Ok(found) => Ok(found.is_some()),
            Err(_) => {
                let paths = self.place.paths("fences", "").await?;
                Ok(paths.contains(&self.path_with_proof()))
            }
        }
    }

    /// Returns whether the promotion of a cluster other than `cluster` has raised the fence.
    pub(crate) async fn is_raised_by_other(&self, cluster: u64) -> Result<bool, Error> {
        let found = self.read().await?;
        Ok(found.is_some_and(|it| !it.starts_with(&self.signature(cluster))))
    }

    /// Raises the fence for a promotion of `cluster`, and returns the acknowledgement to wait for. Returns
    /// `None` if another cluster has raised it, which then may serve clients itself.
    pub(crate) async fn raise(&self, cluster: u64, number: u64) -> Result<Option<String>, Error> {
        // An empty directory may be a missing mount, which the primary does not see.
        self.place.contents().await?;
        if self.is_raised_by_other(cluster).await? {
            return Ok(None);
        }
        let contents = format!("{}{number}\n", self.signature(cluster));
        self.place
            .create(&self.path_with_proof(), Bytes::new())
            .await?;
        self.place
            .put(&self.path(), contents.clone().into())
            .await?;
        Ok(Some(self.hash(&contents)))
    }

    /// Answers the last promotion, if it has no answer yet. Call it only while all regions refuse clients.
    pub(crate) async fn acknowledge(&self) -> Result<(), Error> {
        let Some(answer) = self.read().await?.map(|it| self.hash(&it)) else {
            return Ok(());
        };
        if !self.is_acknowledged(&answer).await? {
            self.place.put(&self.answer_path(), answer.into()).await?;
        }
        Ok(())
    }

    /// Returns whether the old primary has given this answer.
    pub(crate) async fn is_acknowledged(&self, answer: &str) -> Result<bool, Error> {
        let found = self.place.get(&self.answer_path()).await?;
        Ok(found.is_some_and(|it| it == answer))
    }

    /// Returns the fence's contents, if they have the proof.
    async fn read(&self) -> Result<Option<String>, Error> {
        let found = self.place.get(&self.path()).await?;
        let text = found.map(|it| String::from_utf8_lossy(&it).into_owned());
        Ok(text.filter(|it| it.starts_with(&self.hash("proof"))))
    }

    /// Returns the beginning of the contents that a cluster writes.
    fn signature(&self, cluster: u64) -> String {
        format!("{} {cluster} ", self.hash("proof"))
    }

    fn path(&self) -> String {
        format!("fences/{}", self.hash("name"))
    }

    fn path_with_proof(&self) -> String {
        format!("{}-{}", self.path(), self.hash("proof"))
    }

    fn answer_path(&self) -> String {
        format!("{}-stopped", self.path())
    }

    fn hash(&self, purpose: &str) -> String {
        sha256(&[&self.secret, purpose.as_bytes()].concat())[..DIGITS].to_owned()
    }
}
