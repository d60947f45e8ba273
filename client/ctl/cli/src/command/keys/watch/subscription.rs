//! A watch without a change feed: subscribes to all stores and prints each log entry once, when it
//! is first reported. It sees raw keys only, and cannot resume.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use futures::stream::{self, LocalBoxStream, SelectAll, StreamExt};
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output;
use tinykv_proto::store::changes_client::ChangesClient;
use tinykv_proto::store::{AppliedEntry, WatchRequest, WatchResponse};
use tonic::{Code, Status, Streaming};

use super::WatchedRange;
use super::event::Event;
use crate::processes::{self, Process};
use crate::status::fetch_overview;

/// Polling interval for new and restarted stores.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

enum SubscriptionEvent {
    /// The current list of stores.
    Stores(Vec<Process>),
    Entries(Vec<AppliedEntry>),
    /// A store's stream ended or could not be opened.
    Lost(Box<Process>, Option<Status>),
}

pub(super) async fn run(
    range: &WatchedRange,
    limit: Option<usize>,
    global: &Global,
) -> Result<(), Failure> {
    let link = global.link();
    let request = &WatchRequest {
        start_key: range.start.clone(),
        end_key: range.end.clone(),
    };
    let stores = async || {
        let all = processes::list_all(
            &fetch_overview(&link).await?,
            &global.credentials,
            global.call_timeout(),
        );
        Ok::<Vec<_>, Failure>(all.into_iter().filter(|it| it.store.is_some()).collect())
    };
    let (mut streams, mut followed, mut printed) =
        (SelectAll::new(), BTreeSet::new(), BTreeMap::new());
    let mut is_new = |entry: &AppliedEntry| {
        let last = printed.entry(entry.region_id).or_insert(0);
        std::mem::replace(last, entry.index.max(*last)) < entry.index
    };
    let first = stores().await?;
    for (store, opened) in first
        .iter()
        .zip(join_all(first.iter().map(|it| open(it, request))).await)
    {
        match opened {
            Ok((positions, answers)) => {
                positions.iter().for_each(|position| _ = is_new(position));
                followed.insert(store.store);
                streams.push(follow(store.clone(), answers));
            }
            Err(status) => on_store_lost(store, &status)?,
        }
    }
    super::announce_start(followed.len());
    let look = |()| async {
        tokio::time::sleep(POLL_INTERVAL).await;
        SubscriptionEvent::Stores(stores().await.unwrap_or_default())
    };
    streams.push(stream::repeat(()).then(look).boxed_local());
    let mut left = limit.unwrap_or(usize::MAX);
    while left > 0
        && let Some(heard) = streams.next().await
    {
        match heard {
            SubscriptionEvent::Stores(all) => streams.extend(
                all.into_iter()
                    .filter(|it| followed.insert(it.store))
                    .map(|it| resubscribe(it, request)),
            ),
            SubscriptionEvent::Entries(entries) => {
                for change in entries
                    .iter()
                    .filter(|it| is_new(it))
                    .flat_map(|it| &it.changes)
                    .take(left)
                {
                    output::print_bytes(&Event::from_subscription(change).format(global));
                    left -= 1;
                }
            }
            SubscriptionEvent::Lost(store, status) => {
                followed.remove(&store.store);
                status.map_or(Ok(()), |status| on_store_lost(&store, &status))?;
            }
        }
    }
    Ok(())
}

async fn open(
    store: &Process,
    request: &WatchRequest,
) -> Result<(Vec<AppliedEntry>, Streaming<WatchResponse>), Status> {
    let mut client = ChangesClient::new(store.channel.clone()).max_decoding_message_size(128 << 20);
    let mut answers = client.watch(request.clone()).await?.into_inner();
    Ok((
        answers.message().await?.unwrap_or_default().entries,
        answers,
    ))
}

fn follow<'a>(
    store: Process,
    answers: Streaming<WatchResponse>,
) -> LocalBoxStream<'a, SubscriptionEvent> {
    let next = async |state: Option<(Process, Streaming<WatchResponse>)>| {
        let (store, mut answers) = state?;
        Some(match answers.message().await {
            Ok(Some(answer)) => (
                SubscriptionEvent::Entries(answer.entries),
                Some((store, answers)),
            ),
            end => (
                SubscriptionEvent::Lost(store.into(), end.err().or(Some(Status::unavailable("")))),
                None,
            ),
        })
    };
    stream::unfold(Some((store, answers)), next).boxed_local()
}

/// Subscribes to a new or restarted store. Its initial positions are ignored, because other stores
/// may not have reported the preceding entries yet.
fn resubscribe(store: Process, request: &WatchRequest) -> LocalBoxStream<'_, SubscriptionEvent> {
    let opened = async move {
        match open(&store, request).await {
            Ok((_, answers)) => follow(store, answers),
            Err(_) => stream::iter([SubscriptionEvent::Lost(store.into(), None)]).boxed_local(),
        }
    };
    stream::once(opened).flatten().boxed_local()
}

fn on_store_lost(store: &Process, status: &Status) -> Result<(), Failure> {
    if status.code() != Code::Internal
        && let refused @ Failure::Refused(_) = store.failure(status)
    {
        return Err(refused);
    }
    output::print_note(&format!(
        "{} is unreachable: writes to regions without another replica may be missed",
        store.name
    ));
    Ok(())
}
