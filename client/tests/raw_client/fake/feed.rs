//! The fake's change feed: one journal of raw puts, for a cluster of one region.

use std::time::Duration;

use bytes::Bytes;
use tinykv_proto::feed::read_feed_request::Read;
use tinykv_proto::feed::{self as pb, ReadFeedRequest, ReadFeedResponse};
use tokio::sync::watch;
use tonic::{Request, Response, Status};

use super::tikv::{Node, fields, range};
use super::{Region, World};

/// The recorded puts. A mark counts the puts before it.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    changes: Vec<pb::Change>,
    /// The lowest mark that is still valid.
    pub(crate) first_mark: usize,
    /// Each waiting read holds a receiver.
    pub(crate) appended: watch::Sender<()>,
}

impl World {
    /// Stores a value and records the change.
    pub(crate) fn record(&mut self, key: &'static str, value: impl Into<Bytes>) {
        let (key, value) = (Bytes::from(key), value.into());
        self.journal.changes.push(put(&key, &value));
        self.data.insert(key, value);
        self.journal.appended.send_replace(());
    }

    fn cursor_at_end(&self, start: &Bytes, end: &Bytes) -> pb::Cursor {
        pb::Cursor {
            start_key: start.clone(),
            end_key: end.clone(),
            mark: vec![0, 0, 0, 0, 0, 0, 0, 1, self.journal.changes.len() as u8].into(),
            ..Default::default()
        }
    }

    fn page(&self, region: &Region, follow: &pb::Follow) -> ReadFeedResponse {
        let cursor = follow.cursor.as_ref().expect("a cursor");
        let mark = usize::from(cursor.mark[8]);
        let mut page = ReadFeedResponse {
            cursors: vec![self.cursor_at_end(&cursor.start_key, &cursor.end_key)],
            changes: self.journal.changes[mark..].to_vec(),
            is_current: follow.confirm,
            ..Default::default()
        };
        match &follow.unlisted_key {
            _ if mark < self.journal.first_mark => {
                page.ending = Some(pb::Ending {
                    reason: pb::ending::Reason::HistoryGone.into(),
                    message: "trimmed".to_owned(),
                });
            }
            Some(key) => {
                page.listing = Some(pb::Listing {
                    values: range(&self.data, region, key, &cursor.end_key)
                        .map(|(key, value)| put(key, value))
                        .collect(),
                    end_key: cursor.end_key.clone(),
                    commit_ts_max: 0,
                });
            }
            None => {}
        }
        page
    }
}

impl Node {
    pub(super) async fn serve_feed(
        &self,
        request: Request<ReadFeedRequest>,
    ) -> Result<Response<ReadFeedResponse>, Status> {
        let ReadFeedRequest { context, read, .. } = request.get_ref();
        if let Some(Read::Follow(follow)) = read {
            self.await_change(follow).await;
        }
        let work = |world: &mut World, region: &Region| match read {
            Some(Read::Open(open)) => ReadFeedResponse {
                cursors: vec![world.cursor_at_end(&open.start_key, &open.end_key)],
                ..Default::default()
            },
            Some(Read::Follow(follow)) => world.page(region, follow),
            _ => panic!("not a read of raw keys: {read:?}"),
        };
        let served = self.serve_all("read_feed", &request, context.as_ref(), &[], work);
        let (page, region_error, error) = fields(served.await?);
        Ok(Response::new(ReadFeedResponse {
            region_error,
            error,
            ..page.unwrap_or_default()
        }))
    }

    async fn await_change(&self, follow: &pb::Follow) {
        let mark = follow.cursor.as_ref().expect("a cursor").mark[8];
        let mut appended = {
            let world = self.world.lock().expect("no panic");
            if follow.wait_ms == 0 || usize::from(mark) < world.journal.changes.len() {
                return;
            }
            world.journal.appended.subscribe()
        };
        // A page is sent with or without a change.
        let _ =
            tokio::time::timeout(Duration::from_millis(follow.wait_ms), appended.changed()).await;
    }
}

fn put(key: &Bytes, value: &Bytes) -> pb::Change {
    pb::Change {
        key: key.clone(),
        value: Some(value.clone()),
        ..Default::default()
    }
}
