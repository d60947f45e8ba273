//! Runs scripts, and the commands that they call.

use bytes::Bytes;

use super::arguments::{keyword, parse_integer};
use super::table::{Audience, Command};
use super::{check_grants, execute, lookup};
use crate::context::Context;
use crate::failure::{Failure, Outcome, error, error_with_code};
use crate::reply::{Protocol, Reply};
use crate::script::{Host, Invocation, ScriptId};
use crate::unit::Stop;

/// Redis's commands that scripts may not call, and that units do not have.
const FORBIDDEN: &str = "acl auth bgrewriteaof bgsave client config debug discard eval eval_ro exec failover \
    function hello latency module monitor multi psubscribe psync punsubscribe quit replconf \
    replicaof reset role save script shutdown slaveof ssubscribe subscribe sunsubscribe sync unsubscribe \
    wait watch";

const UNKNOWN: &str = "ERR Unknown Redis command called from script";
const NOT_ALLOWED: &str = "ERR This Redis command is not allowed from script";

/// The host of one run of a script.
struct ScriptHost<'a, 'b> {
    cx: &'a mut Context<'b>,
    may_write: bool,
}

pub(super) fn evalsha(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    run(cx, words, &words[1], None)
}

/// Executes a [resolved](crate::functions::Libraries::resolve) call of a function.
pub(super) fn fcall(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let (digest, name) = words[1]
        .split_at_checked(2 * size_of::<ScriptId>())
        .unwrap_or_default();
    run(cx, words, digest, Some(name))
}

/// Returns the keys and the other arguments of a command that runs a script or a function.
pub(crate) fn split_keys(words: &[Bytes]) -> Outcome<(&[Bytes], &[Bytes])> {
    let count = usize::try_from(parse_integer(&words[2])?)
        .map_err(|_| error("Number of keys can't be negative"))?;
    words[3..]
        .split_at_checked(count)
        .ok_or_else(|| error("Number of keys can't be greater than number of args"))
}

fn run(cx: &mut Context<'_>, words: &[Bytes], digest: &[u8], function: Option<&[u8]>) -> Outcome {
    let unknown = || error_with_code("NOSCRIPT No matching script. Please use EVAL.");
    let id = ScriptId::parse(digest).ok_or_else(unknown)?;
    let (keys, arguments) = split_keys(words)?;
    let interpreter = cx.session.interpreter.ok_or_else(unknown)?;
    let invocation = Invocation {
        id,
        function,
        keys,
        arguments,
        seed: cx.state.random.bits(),
        memory_bytes_max: cx.meter.budget.memory_bytes,
    };
    let outer = (cx.session.database, cx.session.protocol);
    cx.session.script_keys = Some(keys.to_vec());
    cx.session.may_block = false;
    let may_write = !keyword(&words[0]).ends_with("_ro");
    let reply = interpreter.run(invocation, &mut ScriptHost { cx, may_write })?;
    cx.meter.set_heap(0)?;
    (cx.session.database, cx.session.protocol) = outer;
    cx.session.script_keys = None;
    Ok(reply)
}

impl ScriptHost<'_, '_> {
    /// Returns Redis's error if the script may not call a command.
    fn admit(&self, words: &[Bytes]) -> Result<(), &'static str> {
        let spec = &find_callable(words)?.spec;
        if spec.check_arity(words).is_err() {
            let subcommands = super::table::subcommands(spec.name);
            let is_known = subcommands.is_empty()
                || words
                    .get(1)
                    .is_none_or(|word| subcommands.iter().any(|(name, _)| *name == keyword(word)));
            Err(if is_known {
                "ERR Wrong number of args calling Redis command from script"
            } else {
                UNKNOWN
            })
        } else if spec.flags.contains(&"noscript") {
            Err(NOT_ALLOWED)
        } else if !self.may_write && (spec.may_write() || spec.name == "pfcount") {
            // Redis counts `PFCOUNT` as a write, and a script should run on both servers.
            Err("ERR Write commands are not allowed from read-only scripts.")
        } else {
            Ok(())
        }
    }
}

impl Host for ScriptHost<'_, '_> {
    fn call(&mut self, words: &[Bytes], protocol: Protocol) -> Result<Reply, Stop> {
        if let Err(text) = self.admit(words) {
            self.spend(crate::meter::COMMAND_WORK)?;
            return Ok(Reply::Error(text.into()));
        }
        self.cx.session.protocol = protocol;
        let reply = narrow_to_stop(execute(self.cx, words))?;
        narrow_to_stop(self.cx.meter.charge_pass(reply.encoded_len_max()))?;
        Ok(match protocol {
            Protocol::Resp2 => reply.into_resp2(),
            Protocol::Resp3 => reply,
        })
    }

    fn spend(&mut self, work: u64) -> Result<(), Stop> {
        narrow_to_stop(self.cx.meter.spend(work))
    }

    fn reserve_heap(&mut self, bytes: usize) -> Result<(), Stop> {
        narrow_to_stop(self.cx.meter.set_heap(bytes))
    }

    fn forbid_writes(&mut self) {
        self.may_write = false;
    }

    fn allows(&self, words: &[Bytes]) -> Option<bool> {
        match find_callable(words) {
            Ok(command) => Some(check_grants(&self.cx.session, &command.spec, words).is_ok()),
            Err(text) => (text == NOT_ALLOWED).then_some(true),
        }
    }
}

fn find_callable(words: &[Bytes]) -> Result<&'static Command, &'static str> {
    let name = words.first().ok_or(UNKNOWN)?;
    match lookup(name) {
        Some(command) if matches!(command.audience, Audience::Clients | Audience::Scripts) => {
            Ok(command)
        }
        _ if FORBIDDEN
            .split(' ')
            .any(|it| name.eq_ignore_ascii_case(it.as_bytes())) =>
        {
            Err(NOT_ALLOWED)
        }
        _ => Err(UNKNOWN),
    }
}

fn narrow_to_stop<T>(outcome: Outcome<T>) -> Result<T, Stop> {
    outcome.map_err(|failure| match *failure {
        Failure::Stop(stop) => stop,
        Failure::Error(text) => unreachable!("errors are replies by now: {text:?}"),
    })
}
