//! Zero-fills the next segment of a growing log on the pool, so that writes do not wait for that.

use std::io;

use tinykv_wal::{SpareFile, Wal};
use tokio::sync::oneshot;

use crate::pool::Pool;

/// The segment that the pool is filling, if there is one.
#[derive(Default)]
pub(crate) struct SpareSegment(Option<oneshot::Receiver<(SpareFile, io::Result<()>)>>);

impl SpareSegment {
    /// Starts filling a spare segment on the pool, if the log needs one.
    pub(crate) fn maybe_start_fill(&mut self, wal: &mut Wal, pool: &Pool) {
        // An error is ignored here, because log maintenance hits it again and reports it.
        if let Ok(Some(mut file)) = wal.begin_spare() {
            let (give_back, filling) = oneshot::channel();
            self.0 = Some(filling);
            pool.push(Box::new(move || {
                let filled = file.fill_gently();
                // The log may have been closed meanwhile.
                let _unwanted = give_back.send((file, filled));
            }));
        }
    }

    /// Returns the segment to the log if the pool has finished with it.
    ///
    /// # Errors
    /// The segment could not be filled. Log maintenance continues to fill it, unless it is passed
    /// to the pool again.
    pub(crate) fn maybe_finish_fill(&mut self, wal: &mut Wal) -> io::Result<()> {
        let Some((file, filled)) = self.0.as_mut().and_then(|it| it.try_recv().ok()) else {
            return Ok(());
        };
        self.0 = None;
        wal.end_spare(file);
        filled
    }
}
