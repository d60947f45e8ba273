//! The commands of publish and subscribe.

use bytes::Bytes;
use tinykv_types::unit::Message;

use super::{Action, Arguments, Call, Job, Plan, Reply, Session, help};
use crate::pubsub::Kind;

/// The commands that start subscriptions, and those that end them.
pub(crate) const SUBSCRIBE: [&str; 3] = ["subscribe", "psubscribe", "ssubscribe"];
pub(super) const UNSUBSCRIBE: [&str; 3] = ["unsubscribe", "punsubscribe", "sunsubscribe"];

/// A `PUBSUB` subcommand, which asks all stores.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ChannelQuery {
    /// Lists the subscribed channels that match an optional pattern.
    Names(Kind, Option<Bytes>),
    /// Counts the subscribers of each channel.
    Subscribers(Kind, Vec<Bytes>),
    /// Counts the subscribed patterns.
    Patterns,
}

pub(super) fn subscribe(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    Ok(Action::Subscribe(
        subscription_kind(arguments.name),
        arguments.words.to_vec(),
    ))
}

pub(super) fn unsubscribe(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    Ok(Action::Unsubscribe(
        subscription_kind(arguments.name),
        arguments.words.to_vec(),
    ))
}

pub(super) fn publish(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    let message = Message {
        channel: arguments.words[0].clone(),
        payload: arguments.words[1].clone(),
        is_sharded: arguments.name == "spublish",
    };
    Ok(Job::Publish(message).into())
}

pub(super) fn pubsub(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    let (name, rest) = (arguments.subcommand(), &arguments.words[1..]);
    let kind = if name.starts_with("shard") {
        Kind::Shard
    } else {
        Kind::Channel
    };
    let query = match (name.as_str(), rest) {
        ("channels" | "shardchannels", [] | [_]) => {
            ChannelQuery::Names(kind, rest.first().cloned())
        }
        ("numsub" | "shardnumsub", _) => ChannelQuery::Subscribers(kind, rest.to_vec()),
        ("numpat", []) => ChannelQuery::Patterns,
        ("help", []) => {
            return Ok(Action::Answer(help(&[
                "PUBSUB <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
                "CHANNELS [<pattern>], SHARDCHANNELS [<pattern>]",
                "    Return the channels that have a subscriber on any store.",
                "NUMPAT",
                "    Return the number of subscribed patterns.",
                "NUMSUB [<channel> ...], SHARDNUMSUB [<channel> ...]",
                "    Return the number of subscribers of each channel.",
            ])));
        }
        ("channels" | "shardchannels" | "numpat" | "help", _) => {
            return Err(arguments.wrong_subcommand_arity());
        }
        _ => return Err(arguments.unknown_subcommand()),
    };
    Ok(Action::Call(Call::Channels(query)))
}

/// Returns the kind and the names of a command that starts subscriptions.
pub(crate) fn subscription_of(words: &[Bytes]) -> Option<(Kind, &[Bytes])> {
    let (name, names) = words.split_first()?;
    let command = SUBSCRIBE
        .iter()
        .find(|it| name.eq_ignore_ascii_case(it.as_bytes()))?;
    Some((subscription_kind(command), names))
}

/// Refuses a command that a subscriber may not send in RESP2.
pub(super) fn check_subscriber_mode(name: &str, session: &Session) -> Result<(), Reply> {
    let allowed = [SUBSCRIBE, UNSUBSCRIBE, ["ping", "quit", "reset"]];
    if session.is_in_subscriber_mode() && !allowed.as_flattened().contains(&name) {
        Err(Reply::error(format!(
            "Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET \
             are allowed in this context"
        )))
    } else {
        Ok(())
    }
}

fn subscription_kind(command: &str) -> Kind {
    match command {
        "psubscribe" | "punsubscribe" => Kind::Pattern,
        "ssubscribe" | "sunsubscribe" => Kind::Shard,
        _ => Kind::Channel,
    }
}
