//! Fits `replica_count` to the number of a playground's stores.
//!
//! A playground of one or two stores is small on purpose, so it keeps one replica. A file in its directory
//! records that the playground chose this, and not its user. A later start with more stores undoes it.

use std::fs;
use std::path::Path;

use tinykv_client::placement::Link;
use tinykv_console::failure::Failure;
use tinykv_placement::state::Settings;
use tinykv_proto::placement::ConfigureRequest;

use crate::status::Overview;

/// The file that exists while `replica_count` is lowered.
const LOWERED_FILE: &str = "one-replica";

/// Changes `replica_count` if the stores call for it, and then returns the new count.
pub(super) async fn maybe_fit(
    link: &Link,
    overview: &Overview,
    dir: &Path,
) -> Result<Option<u32>, Failure> {
    let (usual, file) = (Settings::default().replica_count, dir.join(LOWERED_FILE));
    let failed = |error| Failure::Refused(format!("{}: {error}", file.display()));
    // The file is written first and removed last, so an interrupted start is completed by the next.
    if overview.replica_count == usual && overview.replicas_wanted < usual {
        fs::write(&file, "").map_err(failed)?;
        set_count(link, 1).await?;
        return Ok(Some(1));
    }
    if overview.stores_up() < usual as usize || !file.exists() {
        return Ok(None);
    }
    let is_lowered = overview.replica_count == 1;
    if is_lowered {
        set_count(link, usual).await?;
    }
    fs::remove_file(&file).map_err(failed)?;
    Ok(is_lowered.then_some(usual))
}

async fn set_count(link: &Link, count: u32) -> Result<(), Failure> {
    let request = ConfigureRequest {
        name: "replica_count".to_owned(),
        value: count.to_string(),
        ..ConfigureRequest::default()
    };
    link.call_until_answered(request).await?;
    Ok(())
}
