//! Returns pages to a coordinator that has locked or read their key.
//!
//! Nothing is checked here. The coordinator prepares the lock or validates the read before it uses any result,
//! which proves that the pages did not change in between.

use tinykv_command::effects::{PageChange, PageId};
use tinykv_keys::engine;
use tinykv_machine::raw::read::{View, ViewError};
use tinykv_types::call::{Fetch, Response};

use super::UnitService;
use crate::raw::keys::check_in_region;
use crate::serve::ServeError;
use crate::serve::call::Destination;
use crate::serve::read::FirstAttempt;

/// Size after which a response takes no further page.
const RESPONSE_BYTES_MAX: usize = 8 << 20;

impl UnitService {
    pub(super) async fn fetch(
        &self,
        to: &Destination,
        fetch: Fetch,
    ) -> Result<Response, ServeError> {
        let key = fetch.key.clone();
        self.read(
            &to.target,
            to.deadline,
            FirstAttempt::Disk,
            |region| check_in_region(to.space, region, [&key]),
            move |view| read(view, &fetch),
            |_, traffic| traffic.on_read(1, 1, 0),
        )
        .await
    }
}

fn read(view: &View<'_>, fetch: &Fetch) -> Result<Response, ViewError> {
    let (mut pages, mut room) = (Vec::new(), RESPONSE_BYTES_MAX);
    for id in fetch.pages.iter().copied() {
        let contents = view.lookup(&id.engine_key(&fetch.key))?;
        let page = PageChange { id, contents };
        room = room.saturating_sub(page.encoded_len());
        view.reserve(RESPONSE_BYTES_MAX - room)?;
        pages.push(page);
        if room == 0 {
            break;
        }
    }
    let used = RESPONSE_BYTES_MAX - room;
    room = room.min(usize::try_from(fetch.ahead_bytes).unwrap_or(usize::MAX));
    view.reserve(used + room)?;
    let mut next = fetch.ahead_from.number;
    if room > 0 {
        let id = |number| PageId {
            number,
            ..fetch.ahead_from
        };
        let [start, end] = [next, u64::MAX].map(|it| id(it).engine_key(&fetch.key));
        let mut iter = view.snapshot.iter(&start, &end)?;
        while room > 0
            && iter.next()?
            && let Some([_, number]) = engine::attached_numbers(iter.key())
        {
            let page = PageChange {
                id: id(number),
                contents: Some(iter.value()),
            };
            (room, next) = (room.saturating_sub(page.encoded_len()), number + 1);
            pages.push(page);
        }
    }
    Ok(Response::Pages { pages, next })
}
