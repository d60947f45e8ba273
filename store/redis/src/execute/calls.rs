//! Executes each kind of call that is not a job.

use futures::FutureExt;
use tinykv_client::{Error, Reason};
use tinykv_types::reply::{Protocol, Reply};
use tinykv_types::unit::Unit;

use super::{Executor, direct, info, jobs, scan};
use crate::cluster::refusal::{self, Outcome, error_reply};
use crate::cluster::units::{Attachments, SendError};
use crate::plan::{self, Call, ChannelQuery};
use crate::pubsub::{Hub, Refusal};

impl Executor {
    /// Executes a call, waiting first if too many calls are in flight.
    ///
    /// # Errors
    /// The regions of a point read or a put have failed it. Any other failure is a reply.
    pub(crate) async fn perform(&self, call: Call, protocol: Protocol) -> Result<Reply, SendError> {
        let _permit = self.calls.acquire().await;
        if let Call::Set { key, value } = call {
            self.client.put(key, value).await?;
            return Ok(Reply::OK);
        }
        if call.point_reads().is_none() {
            // This large future is boxed, to keep that of puts and reads small.
            return Ok(dispatch(self, call).boxed().await);
        }
        match direct::read(&self.client, &call).await {
            Ok(Some(reply)) => Ok(reply),
            // After a refusal, the key may hold a collection.
            Ok(None)
            | Err(Error::DefinitelyNot {
                reason: Reason::Refused { .. },
                ..
            }) => self.read_as_unit(&call, protocol).boxed().await,
            Err(error) => Err(error.into()),
        }
    }

    /// Executes an authorized point read whose keys may hold collections.
    async fn read_as_unit(&self, call: &Call, protocol: Protocol) -> Result<Reply, SendError> {
        let command = plan::command_of(call).expect("a point read names keys of a database");
        let unit = Unit {
            commands: vec![command.words],
            database: command.database,
            protocol,
            ..Unit::default()
        };
        let result = self.sender.run_one(unit, &Attachments::default()).await?;
        Ok(jobs::only_reply(Ok(result)).map_or_else(|error| error, Reply::Encoded))
    }
}

/// Executes a call other than a point read or a put, without taking a permit.
pub(crate) async fn dispatch(executor: &Executor, call: Call) -> Reply {
    try_dispatch(executor, call)
        .await
        .unwrap_or_else(|error| error)
}

async fn try_dispatch(executor: &Executor, call: Call) -> Outcome {
    let client = &executor.client;
    match call {
        Call::Scan(page) => scan::read_page(executor, page).await,
        Call::Count(keyspace) => keyspace
            .count(client)
            .await
            .map(Reply::count)
            .map_err(error_reply),
        Call::Discover(query) => Ok(executor.discovery.answer(&query).await),
        Call::InfoKeyspace(text) => Ok(info::append_keyspace(executor, text).await),
        Call::Keys(keyspace, pattern) => {
            let bytes_max = executor.reply_bytes_max;
            let keys = keyspace.matching_names(client, &pattern, bytes_max).await;
            keys.map_err(refusal::from_unit_error)?
                .map(Reply::strings)
                .ok_or_else(|| {
                    Reply::error(format!(
                        "the answer would take more than {bytes_max} bytes; use SCAN"
                    ))
                })
        }
        Call::RandomKey(keyspace) => keyspace
            .random(client, executor.env.as_ref())
            .await
            .map(Reply::optional)
            .map_err(error_reply),
        Call::Flush(keyspace) if let Err(refusal) = executor.flushable.check(keyspace) => {
            Err(refusal)
        }
        Call::Flush(keyspace) => keyspace
            .flush(client)
            .await
            .map(|()| Reply::OK)
            .map_err(error_reply),
        Call::Function(words) => executor.functions.execute(words).boxed().await,
        Call::Script(call) => executor.scripts.perform(call, &executor.hub).await,
        Call::Config(call) => call.perform(client, &executor.hub).await,
        Call::Channels(query) => channels(&executor.hub, query)
            .await
            .map_err(|it| Reply::error(it.to_string())),
        Call::Clients(query) => Ok(executor.query(&query).await),
        Call::Track => executor
            .shared
            .clients
            .tracking
            .until_ready()
            .await
            .map(|()| Reply::OK),
        other => unreachable!("{other:?} is executed elsewhere"),
    }
}

async fn channels(hub: &Hub, query: ChannelQuery) -> Result<Reply, Refusal> {
    Ok(match query {
        ChannelQuery::Names(kind, pattern) => Reply::strings(hub.channels(kind, pattern).await?),
        ChannelQuery::Subscribers(kind, names) => {
            let counts = hub.subscriber_counts(kind, names.clone()).await?;
            let pairs = names.into_iter().zip(counts);
            Reply::Array(
                pairs
                    .flat_map(|(name, count)| [Reply::Bulk(name), Reply::count(count)])
                    .collect(),
            )
        }
        ChannelQuery::Patterns => Reply::count(hub.pattern_count().await?),
    })
}
