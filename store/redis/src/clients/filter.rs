//! The options of `CLIENT LIST` and `CLIENT KILL`.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use bytes::Bytes;
use tinykv_types::number;
use tinykv_types::reply::Reply;

use super::Client;

/// Maximum number of options. Each is checked against every connection.
const CONDITIONS_MAX: usize = 64;

/// Selects the connections that meet all its conditions.
#[derive(Debug, Default)]
pub(crate) struct Filter {
    conditions: Vec<Condition>,
    /// The option `SKIPME`. The caller's store turns it into `NOT-ID`.
    pub(crate) skips_caller: Option<bool>,
}

#[derive(Debug)]
enum Condition {
    Ids(BTreeSet<u64>),
    NotId(u64),
    Peer(Option<SocketAddr>),
    Local(Option<SocketAddr>),
    User(Bytes),
    IsSubscribed(bool),
    SecondsOld(u64),
    Never,
}

impl Filter {
    pub(crate) fn parse(mut words: &[Bytes]) -> Result<Filter, Reply> {
        let unsigned = |word: &Bytes| u64::try_from(number::parse(word)?).ok();
        let id = |word| unsigned(word).ok_or_else(|| Reply::error("Invalid client ID"));
        let address = |word: &Bytes| str::from_utf8(word).ok()?.parse().ok();
        let mut filter = Filter::default();
        while let [name, value, rest @ ..] = words
            && filter.conditions.len() < CONDITIONS_MAX
        {
            words = rest;
            filter.conditions.push(
                match (
                    &name.to_ascii_lowercase()[..],
                    &value.to_ascii_lowercase()[..],
                ) {
                    (b"id", _) => {
                        let further = Vec::from_iter(rest.iter().map_while(unsigned));
                        words = &rest[further.len()..];
                        Condition::Ids(further.into_iter().chain([id(value)?]).collect())
                    }
                    (b"not-id", _) => Condition::NotId(id(value)?),
                    (b"addr", _) => Condition::Peer(address(value)),
                    (b"laddr", _) => Condition::Local(address(value)),
                    (b"user", _) => Condition::User(value.clone()),
                    (b"maxage", _) if let Some(age) = unsigned(value) => Condition::SecondsOld(age),
                    (b"type", kind @ (b"normal" | b"pubsub")) => {
                        Condition::IsSubscribed(kind == b"pubsub")
                    }
                    (b"type", b"master" | b"replica" | b"slave") => Condition::Never,
                    (b"type", _) => {
                        let kind = value[..value.len().min(128)].escape_ascii();
                        return Err(Reply::error(format!("Unknown client type '{kind}'")));
                    }
                    (b"skipme", choice @ (b"yes" | b"no")) => {
                        filter.skips_caller = Some(choice == b"yes");
                        continue;
                    }
                    _ => return Err(Reply::error("syntax error")),
                },
            );
        }
        match words {
            [] => Ok(filter),
            _ => Err(Reply::error("syntax error")),
        }
    }

    pub(super) fn matches(&self, client: &Client) -> bool {
        let description = client.description.lock();
        self.conditions.iter().all(|condition| match condition {
            Condition::Ids(ids) => ids.contains(&client.id),
            Condition::NotId(id) => *id != client.id,
            Condition::Peer(address) => *address == Some(client.endpoints.peer),
            Condition::Local(address) => *address == Some(client.endpoints.local),
            Condition::User(name) => *name == description.user,
            Condition::IsSubscribed(is) => *is == description.flags.contains('P'),
            Condition::SecondsOld(age) => client.opened.elapsed().as_secs() >= *age,
            Condition::Never => false,
        })
    }
}
