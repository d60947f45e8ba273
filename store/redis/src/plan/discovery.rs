//! The commands with which Sentinel and cluster-mode clients find a store.

use super::{Action, Arguments, Call, Plan, Reply, Session, checked_key, excerpt, help};
use crate::discovery::{Query, SentinelQuery, SlotsQuery, key_slot};

pub(super) fn sentinel(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    let name = || match arguments.words {
        [_, name] => Ok(name.clone()),
        _ => Err(arguments.wrong_subcommand_arity()),
    };
    let query = match arguments.subcommand().as_str() {
        "get-master-addr-by-name" | "get-primary-addr-by-name" => SentinelQuery::Address(name()?),
        "master" | "primary" => SentinelQuery::Primary(name()?),
        "replicas" | "slaves" => SentinelQuery::Replicas(name()?),
        "sentinels" => SentinelQuery::Sentinels(name()?),
        "ckquorum" => SentinelQuery::Quorum(name()?),
        "masters" | "primaries" | "myid" | "help" if arguments.words.len() > 1 => {
            return Err(arguments.wrong_subcommand_arity());
        }
        "masters" | "primaries" => SentinelQuery::Primaries,
        "myid" => SentinelQuery::OwnId,
        "help" => {
            return Ok(Action::Answer(help(&[
                "SENTINEL <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
                "CKQUORUM <name>",
                "    Count the ready stores.",
                "GET-MASTER-ADDR-BY-NAME <name>",
                "    Return the address of the primary.",
                "MASTER <name>, MASTERS",
                "    Describe the primary.",
                "MYID",
                "    Return the ID of this store.",
                "REPLICAS <name>",
                "    Return an empty list.",
                "SENTINELS <name>",
                "    Describe the other ready stores.",
            ])));
        }
        _ => return Err(unsupported(arguments)),
    };
    Ok(Action::Call(Call::Discover(Query::Sentinel(query))))
}

pub(super) fn cluster(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    require_cluster_mode(session)?;
    let query = match (arguments.subcommand().as_str(), &arguments.words[1..]) {
        ("info", []) => SlotsQuery::Info,
        ("slots", []) if session.name.is_empty() && session.library[0].is_empty() => {
            SlotsQuery::SlotsWithSpares
        }
        ("slots", []) => SlotsQuery::Slots,
        ("shards", []) => SlotsQuery::Shards,
        ("nodes", []) => SlotsQuery::Nodes,
        ("myid", []) => SlotsQuery::OwnId,
        ("replicas" | "slaves", [id]) => SlotsQuery::Replicas(id.clone()),
        ("keyslot", [key]) => {
            let slot = key_slot(&checked_key(key)?);
            return Ok(Action::Answer(Reply::Integer(slot.into())));
        }
        ("help", []) => {
            return Ok(Action::Answer(help(&[
                "CLUSTER <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
                "INFO",
                "    Report whether there is a primary.",
                "KEYSLOT <key>",
                "    Return the slot that clients compute for a key.",
                "MYID",
                "    Return the ID of this store.",
                "REPLICAS <id>, NODES, SHARDS, SLOTS",
                "    Describe the ready stores.",
            ])));
        }
        (
            "info" | "slots" | "shards" | "nodes" | "myid" | "replicas" | "slaves" | "keyslot"
            | "help",
            _,
        ) => return Err(arguments.wrong_subcommand_arity()),
        _ => return Err(unsupported(arguments)),
    };
    Ok(Action::Call(Call::Discover(Query::Slots(query))))
}

/// Plans `ASKING`, `READONLY` and `READWRITE`, which have no effect because any store serves any key.
pub(super) fn routing_hint(_: &Arguments<'_>, session: &mut Session) -> Plan {
    require_cluster_mode(session).map(|()| Action::Answer(Reply::OK))
}

fn require_cluster_mode(session: &Session) -> Result<(), Reply> {
    if session.shared.is_cluster_mode {
        Ok(())
    } else {
        // Clients compare the whole text, so it cannot name the flag.
        Err(Reply::error("This instance has cluster support disabled"))
    }
}

fn unsupported(arguments: &Arguments<'_>) -> Reply {
    Reply::error(format!(
        "unknown subcommand '{}': TinyKV places keys and chooses the primary itself. Try {} HELP.",
        excerpt(&arguments.words[0]),
        arguments.name.to_ascii_uppercase()
    ))
}
