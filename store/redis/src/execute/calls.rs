//! Executes each kind of call that is not a job.

use futures::FutureExt;
use tinykv_client::{Error, Reason};
use tinykv_types::reply::{Protocol, Reply};
use tinykv_types::unit::Unit;

use super::{Executor, direct, info, jobs, scan};
use crate::cluster::refusal::{self, Outcome, error_reply};
use crate::cluster::units::Attachments;
use crate::plan::{self, Call, ChannelQuery};
use crate::pubsub::{Hub, Refusal};

impl Executor {
    /// Executes a call, waiting first if too many calls are in flight.
    pub(crate) async fn perform(&self, call: Call, protocol: Protocol) -> Reply {
        let _permit = self.calls.acquire().await;
        if call.point_reads().is_none() {
            return dispatch(self, call).await;
        }
        // A unit answers these without reading all pages or transferring the value.
        if matches!(
            call,
            Call::Kind(_) | Call::Length(_) | Call::GetRange { .. } | Call::Encoding(_)
        ) {
            return self.read_as_unit(&call, protocol).boxed().await;
        }
        match direct::read(&self.client, &call, self.reply_bytes_max).await {
            Ok(reply) => reply,
            // The key may hold a collection.
            Err(Error::DefinitelyNot {
                reason: Reason::Refused { .. },
                ..
            }) => self.read_as_unit(&call, protocol).boxed().await,
            Err(error) => refusal::from_error(&error),
        }
    }

    /// Executes an authorized point read whose keys may hold collections.
    async fn read_as_unit(&self, call: &Call, protocol: Protocol) -> Reply {
        let command = plan::command_of(call).expect("a point read names keys of a database");
        let unit = Unit {
            commands: vec![command.words],
            database: command.database,
            protocol,
            ..Unit::default()
        };
        let sent = self.sender.run_one(unit, &Attachments::default()).await;
        jobs::only_reply(sent).map_or_else(|error| error, Reply::Encoded)
    }
}

/// Executes a call other than a point read, without taking a permit.
pub(crate) async fn dispatch(executor: &Executor, call: Call) -> Reply {
    let client = &executor.client;
    let outcome = match call {
        Call::Set { key, value } => match client.put(key, value).await {
            Ok(()) => Ok(Reply::OK),
            Err(error) => Err(refusal::from_error(&error)),
        },
        Call::SetMany(pairs) => match client.batch_put(pairs).await {
            Ok(()) => Ok(Reply::OK),
            Err(error) => Err(refusal::from_batch_error(&error)),
        },
        other => dispatch_rare(executor, other).boxed().await,
    };
    outcome.unwrap_or_else(|error| error)
}

/// Executes the other calls. Their large future is boxed, to keep that of puts small.
async fn dispatch_rare(executor: &Executor, call: Call) -> Outcome {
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
