//! Fills the next segment of a growing log on the pool, so that no write waits for its zeros.

use std::io;

use tinykv_wal::{SpareFile, Wal};
use tokio::sync::oneshot;

use crate::pool::Pool;

/// The segment that the pool fills, if there is one.
#[derive(Default)]
pub(crate) struct SpareSegment(Option<oneshot::Receiver<(SpareFile, io::Result<()>)>>);

impl SpareSegment {
    /// Has the segment filled that the log wants next, if it wants one.
    pub(crate) fn give_out(&mut self, wal: &mut Wal, pool: &Pool) {
        // The log's maintenance meets an error again, and reports it.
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

    /// Returns the segment to the log, if the pool is through with it.
    ///
    /// # Errors
    /// It could not be filled. Unless it is given out again, the log's maintenance goes on with it.
    pub(crate) fn take_back(&mut self, wal: &mut Wal) -> io::Result<()> {
        let Some((file, filled)) = self.0.as_mut().and_then(|it| it.try_recv().ok()) else {
            return Ok(());
        };
        self.0 = None;
        wal.end_spare(file);
        filled
    }
}
