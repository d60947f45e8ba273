//! The records of the cluster, and the light load on them.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tinykv_client::{Error, RawClient};
use tinykv_env::Prng;
use tokio::sync::RwLock;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::sizes::Outcome;

const VALUE_BYTES: usize = 1_024;

/// The keys have this many prefixes of equal size.
pub(super) const PREFIXES: u64 = 10;
/// The prefix that is deleted and restored. The load writes only to the others.
pub(super) const DELETED_PREFIX: &str = "data/3/";

/// The options with which `import` reads the file.
pub(super) const FILE_FORMAT: &str =
    "--records tsv --encoding bytes --escapes no --quotes no --header=no";

/// Together the callers make about 100 calls a second, half of them puts.
const CALLERS: usize = 4;
const PAUSE: Duration = Duration::from_millis(40);

/// The keys from `key(0)` to `key(count - 1)`, in ascending order.
#[derive(Clone, Copy)]
pub(super) struct Records {
    pub(super) count: u64,
}

/// The running callers. Dropping this value aborts them.
pub(super) struct Load {
    /// A caller holds a read lock during each call.
    longest_wait_us: Arc<RwLock<AtomicU64>>,
    /// A caller ends only if a call is refused.
    callers: JoinSet<Error>,
}

impl Records {
    /// Returns records whose keys and values have `bytes` in all.
    pub(super) fn with_bytes(bytes: u64) -> Records {
        let key_bytes = Records { count: 1 }.key(0).len();
        Records {
            count: bytes / (key_bytes + VALUE_BYTES) as u64,
        }
    }

    /// Writes a sorted file for `import`.
    pub(super) fn write(self, path: &Path) -> Outcome {
        let (mut file, mut random) = (BufWriter::new(File::create(path)?), Prng::new(1));
        // Compression looks back by much less than the length of this text.
        let mut text = vec![0; 64 << 20];
        random.fill(&mut text);
        text.retain(|byte| !b"\0\t\n\r".contains(byte));
        for number in 0..self.count {
            let at = random.below((text.len() - VALUE_BYTES) as u64) as usize;
            let key = self.key(number);
            for part in [key.as_bytes(), b"\t", &text[at..at + VALUE_BYTES], b"\n"] {
                file.write_all(part)?;
            }
        }
        // Otherwise the stores' fsyncs would wait for this file.
        Ok(file.into_inner()?.sync_all()?)
    }

    fn key(self, number: u64) -> String {
        format!("data/{}/{number:010}", number * PREFIXES / self.count)
    }
}

impl Load {
    /// Starts callers that get random records, and put new ones between them.
    pub(super) fn start(client: &RawClient, records: Records) -> Load {
        let (longest_wait_us, mut callers) = (Arc::<RwLock<AtomicU64>>::default(), JoinSet::new());
        for seed in 0..CALLERS as u64 {
            let (client, longest) = (client.clone(), Arc::clone(&longest_wait_us));
            callers.spawn(async move {
                let mut random = Prng::new(seed);
                loop {
                    let longest = longest.read().await;
                    let began = Instant::now();
                    // A put that was sent to a killed store is undetermined.
                    if let Err(error @ Error::DefinitelyNot { .. }) =
                        call(&client, records, &mut random).await
                    {
                        return error;
                    }
                    longest.fetch_max(began.elapsed().as_micros() as u64, Ordering::Relaxed);
                    drop(longest);
                    sleep(PAUSE).await;
                }
            });
        }
        Load {
            longest_wait_us,
            callers,
        }
    }

    /// Waits for the calls in flight. Returns the duration of the slowest call since the last time, or the
    /// error of a refused call.
    pub(super) async fn take_longest_wait(&mut self) -> Outcome<Duration> {
        let longest = self
            .longest_wait_us
            .write()
            .await
            .swap(0, Ordering::Relaxed);
        if let Some(refusal) = self.callers.try_join_next() {
            return Err(format!("a call of the load was refused: {}", refusal?).into());
        }
        Ok(Duration::from_micros(longest))
    }
}

async fn call(client: &RawClient, records: Records, random: &mut Prng) -> Result<(), Error> {
    let key = records.key(random.below(records.count));
    if random.chance(2) || key.starts_with(DELETED_PREFIX) {
        return client.get(key).await.map(drop);
    }
    let mut value = vec![0; VALUE_BYTES];
    random.fill(&mut value);
    client.put(key + "+", value).await
}
