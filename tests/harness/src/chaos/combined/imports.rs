//! Imports sorted files, each under a new prefix, and deletes the oldest prefix as a range. Every prefix
//! must equal its file until then, and be empty afterwards.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use tinykv_client::Scan;
use tinykv_env::Prng;

use super::application::{Connection, random_text};
use crate::chaos::ctl::repeat;
use crate::chaos::load::PARTS;

const RECORDS: usize = 5_000;
const VALUE_BYTES: usize = 800;
/// Number of imports whose keys are kept.
const KEPT: usize = 3;
const PAUSE: Duration = Duration::from_secs(30);
const FILE: &str = "import.tsv";

/// A prefix, and the records that it must have.
struct Import {
    prefix: String,
    records: Vec<(Bytes, Bytes)>,
}

/// Runs until the application stops, and returns the number of imports.
pub(super) async fn run(connection: Connection, mut random: Prng) -> Result<u64, String> {
    let (mut kept, mut imported) = (VecDeque::new(), 0);
    loop {
        let prefix = format!("c{}~import/{imported:04}/", random.below(PARTS));
        let import = Import::generate(prefix, &mut random);
        let written = std::fs::write(connection.ctl().dir.join(FILE), import.to_tsv());
        written.map_err(|error| format!("{FILE}: {error}"))?;
        let line = format!("import --resend {FILE}");
        repeat(|| async { connection.ctl().run(&line).await }).await?;
        kept.push_back(import);
        imported += 1;

        if kept.len() > KEPT {
            let mut oldest = kept.pop_front().expect("there are imports");
            oldest.delete(&connection).await?;
            oldest.check(&connection).await?;
        }
        let is_stopped = connection.pause(PAUSE).await;
        for import in &kept {
            import.check(&connection).await?;
        }
        if is_stopped {
            return Ok(imported);
        }
    }
}

impl Import {
    fn generate(prefix: String, random: &mut Prng) -> Import {
        let record = |at| {
            let key = Bytes::from(format!("{prefix}{at:05}"));
            (key, Bytes::from(random_text(random, VALUE_BYTES)))
        };
        let records = (0..RECORDS).map(record).collect();
        Import { prefix, records }
    }

    fn to_tsv(&self) -> Vec<u8> {
        let lines = self.records.iter();
        let lines = lines.flat_map(|(key, value)| [key, &b"\t"[..], value, b"\n"]);
        Vec::from_iter(lines).concat()
    }

    async fn delete(&mut self, connection: &Connection) -> Result<(), String> {
        self.records.clear();
        let line = format!("del --raw --yes --prefix {}", self.prefix);
        repeat(|| async { connection.ctl().run(&line).await.map(drop) }).await
    }

    async fn check(&self, connection: &Connection) -> Result<(), String> {
        let found = repeat(|| async {
            let client = connection.ctl().placements.raw_client(PAUSE);
            let scan = client.scan(Scan::prefix(self.prefix.clone()));
            scan.collect().await.map_err(|error| error.to_string())
        })
        .await?;
        if found == self.records {
            return Ok(());
        }
        let pairs = found.iter().zip(&self.records);
        Err(format!(
            "{} has {} records instead of {}, of which the first {} are right",
            self.prefix,
            found.len(),
            self.records.len(),
            pairs.take_while(|(one, other)| one == other).count()
        ))
    }
}
