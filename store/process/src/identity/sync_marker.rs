//! The file by which a process informs its next start that an fsync failed (D4).

use std::io;
use std::path::Path;

use tinykv_env::Env;

use super::IDENTITY;
use super::files::read_whole;

pub(super) const FAILED_SYNC_MARKER: &str = "FSYNC-FAILED";

/// Writes a marker so that the next start knows an fsync failed (D4). This is best effort: the
/// process exits anyway, and the disk has just proved unreliable.
pub fn leave_marker(env: &dyn Env, data_dir: &Path, sentence: &str) -> io::Result<()> {
    let marker = data_dir.join(FAILED_SYNC_MARKER);
    match env.create(&marker) {
        Ok(file) => {
            file.write_at(sentence.as_bytes(), 0)?;
            file.sync_data()?;
        }
        // The marker's existence matters more than its text, and a hard link needs neither a
        // descriptor nor space.
        Err(_) if !env.exists(&marker)? => env.hard_link(&data_dir.join(IDENTITY), &marker)?,
        Err(_) => {}
    }
    env.sync_dir(data_dir)
}

pub(super) fn read_marker(env: &dyn Env, path: &Path) -> io::Result<Option<String>> {
    let bytes = read_whole(env, &path.join(FAILED_SYNC_MARKER))?;
    Ok(bytes.map(|it| String::from_utf8_lossy(&it).into_owned()))
}
