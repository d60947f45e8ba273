//! A sequential model of the application's commands. It shares no code with `tinykv-types`.
//!
//! A reply is the line of its scalars, and an error is its code. Regions have their own times, so the
//! model has no clock: a key or field with an expiry may vanish before any unit, and stays away.
//! `RAWDELETE` and `EXPORT` stand for raw deletes and for backups. `WATCH` has an id, and the
//! `UNCHANGED` of its transaction replies whether the key has been written since.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

/// The commands that change nothing.
pub(super) const READS: [&str; 9] = [
    "GET", "MGET", "EXISTS", "TOUCH", "LRANGE", "ZRANGE", "HMGET", "HLEN", "EXPORT",
];

pub(super) const NIL: &str = "nil";
const WRONG_TYPE: &str = "WRONGTYPE";

/// The state of all keys. It borrows its words from the commands.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Model<'a> {
    values: BTreeMap<&'a str, Rc<Value<'a>>>,
    /// The keys, and the fields of keys, that have an expiry.
    volatile: BTreeSet<(&'a str, Option<&'a str>)>,
    /// The key and id of each watch whose key is unchanged.
    watches: BTreeSet<(&'a str, &'a str)>,
}

#[derive(Clone, Debug, Hash)]
enum Value<'a> {
    String(String),
    List(VecDeque<&'a str>),
    Hash(BTreeMap<&'a str, &'a str>),
    SortedSet(BTreeSet<(u64, &'a str)>),
}

type CommandResult<T> = Result<T, &'static str>;

/// Returns a key's contents if they have this type. A missing key gets empty contents.
macro_rules! open {
    ($model:ident, $key:expr, $type:ident) => {{
        let empty = || Rc::new(Value::$type(Default::default()));
        match Rc::make_mut($model.values.entry($key).or_insert_with(empty)) {
            Value::$type(contents) => contents,
            _ => return Err(WRONG_TYPE),
        }
    }};
}

impl Value<'_> {
    fn elements(&self) -> Vec<String> {
        match self {
            Value::String(text) => vec![text.clone()],
            Value::List(list) => list.iter().map(|it| (*it).to_owned()).collect(),
            Value::Hash(hash) => hash
                .iter()
                .map(|(name, value)| format!("{name} {value}"))
                .collect(),
            Value::SortedSet(set) => set
                .iter()
                .map(|(score, member)| format!("{score:02} {member}"))
                .collect(),
        }
    }
}

impl<'a> Model<'a> {
    /// Returns the states in which these commands may start, with the unchanged one last.
    pub(super) fn after_expiries(&self, commands: &[Vec<&str>]) -> Vec<Model<'a>> {
        let mut models = vec![self.clone()];
        for (key, field) in self.volatile.iter().copied() {
            if commands.iter().any(|words| words.contains(&key)) {
                let mut expired = models.clone();
                expired.iter_mut().for_each(|it| it.expire(key, field));
                models.splice(..0, expired);
            }
        }
        models
    }

    /// Executes a command, and returns its reply.
    pub(super) fn execute(&mut self, words: &[&'a str]) -> String {
        self.end_watches(words);
        let reply = self.command(words).unwrap_or_else(str::to_owned);
        self.remove_empty();
        reply
    }

    /// Ends the watches of the keys that a connection's command is about to write.
    fn end_watches(&mut self, words: &[&'a str]) {
        self.watches.retain(|(key, _)| match words {
            ["SET" | "INCR" | "HSET", written, ..] => written != key,
            ["MSET", pairs @ ..] => !pairs.contains(key),
            ["DEL" | "UNLINK", keys @ ..] => !(keys.contains(key) && self.values.contains_key(key)),
            _ => true,
        });
    }

    fn expire(&mut self, key: &'a str, field: Option<&'a str>) {
        self.watches.retain(|(watched, _)| *watched != key);
        self.volatile.remove(&(key, field));
        match (self.values.get_mut(key).map(Rc::make_mut), field) {
            (Some(Value::Hash(fields)), Some(field)) => drop(fields.remove(field)),
            _ => drop(self.values.remove(key)),
        }
        self.remove_empty();
    }

    fn remove_empty(&mut self) {
        self.values.retain(|_, value| match &**value {
            Value::String(it) => !it.is_empty(),
            Value::List(it) => !it.is_empty(),
            Value::Hash(it) => !it.is_empty(),
            Value::SortedSet(it) => !it.is_empty(),
        });
        self.volatile
            .retain(|(key, _)| self.values.contains_key(key));
    }

    fn remove(&mut self, key: &str) -> bool {
        self.volatile.retain(|(it, _)| *it != key);
        self.values.remove(key).is_some()
    }

    fn command(&mut self, words: &[&'a str]) -> CommandResult<String> {
        let flag = |is_set: bool| u8::from(is_set).to_string();
        Ok(match *words {
            ["GET", key] => match open!(self, key, String) {
                text if text.is_empty() => NIL.to_owned(),
                text => text.clone(),
            },
            ["SET", key, _, "NX", ..] if self.values.contains_key(key) => NIL.to_owned(),
            ["SET", key, value, ref options @ ..] => {
                self.remove(key);
                open!(self, key, String).push_str(value);
                self.volatile
                    .extend(options.contains(&"PX").then_some((key, None)));
                "OK".to_owned()
            }
            ["APPEND", key, value] => {
                let text = open!(self, key, String);
                text.push_str(value);
                text.len().to_string()
            }
            ["SETRANGE", key, offset, value] => {
                let start: usize = offset.parse().expect("offsets are integers");
                let (text, end) = (open!(self, key, String), start + value.len());
                text.push_str(&"\0".repeat(end.saturating_sub(text.len())));
                text.replace_range(start..end, value);
                text.len().to_string()
            }
            ["EXPORT", key] => self
                .values
                .get(key)
                .map_or(Vec::new(), |it| it.elements())
                .join(" "),
            ["INCR", key] => self.increment(key)?.to_string(),
            ["WATCH", key, id] => {
                self.watches.insert((key, id));
                "OK".to_owned()
            }
            ["UNCHANGED", key, id] => flag(self.watches.remove(&(key, id))),
            [
                name @ ("MSET" | "MGET" | "DEL" | "UNLINK" | "EXISTS" | "TOUCH"),
                ref rest @ ..,
            ] => self.command_on_keys(name, rest)?,
            ["RAWDELETE", ref keys @ ..] => {
                self.values.retain(|key, _| !keys.contains(key));
                "OK".to_owned()
            }
            ["COPY", from, to, "REPLACE"] => {
                let value = self.values.get(from).cloned();
                if let Some(value) = &value {
                    self.remove(to);
                    self.values.insert(to, Rc::clone(value));
                }
                flag(value.is_some())
            }
            ["PEXPIRE", key, _] => {
                self.volatile.insert((key, None));
                flag(self.values.contains_key(key))
            }
            ["PERSIST", key] => flag(self.volatile.remove(&(key, None))),
            ["ZADD", key, score, member] => {
                let score = score.parse().expect("scores are integers");
                flag(open!(self, key, SortedSet).insert((score, member)))
            }
            ["ZPOPMIN", key] => {
                let first = open!(self, key, SortedSet).pop_first();
                first.map_or(String::new(), |(score, member)| format!("{member} {score}"))
            }
            ["ZRANGE", key, "0", "-1"] => line(open!(self, key, SortedSet).iter().map(|it| it.1)),
            ["EVALSHA", name, _, ref arguments @ ..] => self.script(name, arguments)?,
            [name, key, ref rest @ ..] if name.starts_with('H') => {
                self.hash_command(name, key, rest)?
            }
            _ => self.list_command(words)?,
        })
    }

    fn command_on_keys(&mut self, name: &str, words: &[&'a str]) -> CommandResult<String> {
        let keys = words.iter().copied();
        Ok(match name {
            "MSET" => {
                for [key, value] in words.as_chunks().0 {
                    self.command(&["SET", key, value])?;
                }
                "OK".to_owned()
            }
            "MGET" => line(keys.map(|key| match self.values.get(key).map(|it| &**it) {
                Some(Value::String(text)) => text.as_str(),
                _ => NIL,
            })),
            "DEL" | "UNLINK" => keys.filter(|key| self.remove(key)).count().to_string(),
            _ => {
                let existing = keys.filter(|key| self.values.contains_key(key));
                existing.count().to_string()
            }
        })
    }

    fn list_command(&mut self, words: &[&'a str]) -> CommandResult<String> {
        Ok(match *words {
            ["RPUSH", key, ref values @ ..] => self.push(key, values)?.to_string(),
            ["LPOP", key] => open!(self, key, List).pop_front().unwrap_or(NIL).to_owned(),
            ["BLPOP", ref keys @ .., _] => {
                for key in keys {
                    if let Some(value) = open!(self, key, List).pop_front() {
                        return Ok(format!("{key} {value}"));
                    }
                }
                NIL.to_owned()
            }
            ["LMOVE" | "BLMOVE", from, to, "LEFT", "RIGHT", ..] => {
                let Some(value) = open!(self, from, List).front().copied() else {
                    return Ok(NIL.to_owned());
                };
                self.push(to, &[value])?;
                open!(self, from, List).pop_front();
                value.to_owned()
            }
            ["LTRIM", key, "-20", "-1"] => {
                let list = open!(self, key, List);
                list.drain(..list.len().saturating_sub(20));
                "OK".to_owned()
            }
            ["LRANGE", key, "0", "-1"] => line(open!(self, key, List).iter().copied()),
            _ => panic!("the model lacks {words:?}"),
        })
    }

    fn hash_command(
        &mut self,
        name: &str,
        key: &'a str,
        rest: &[&'a str],
    ) -> CommandResult<String> {
        let hash = open!(self, key, Hash);
        Ok(match (name, rest) {
            ("HSET", pairs) => {
                let before = hash.len();
                for [field, value] in pairs.as_chunks().0 {
                    hash.insert(field, value);
                    self.volatile.remove(&(key, Some(field)));
                }
                (hash.len() - before).to_string()
            }
            ("HMGET", fields) => line(fields.iter().map(|it| *hash.get(it).unwrap_or(&NIL))),
            ("HLEN", []) => hash.len().to_string(),
            ("HPEXPIRE" | "HPERSIST", [.., field]) if !hash.contains_key(field) => "-2".to_owned(),
            ("HPEXPIRE", [.., field]) => {
                self.volatile.insert((key, Some(field)));
                "1".to_owned()
            }
            ("HPERSIST", [.., field]) => {
                if self.volatile.remove(&(key, Some(field))) {
                    "1".to_owned()
                } else {
                    "-1".to_owned()
                }
            }
            _ => panic!("the model lacks {name}"),
        })
    }

    fn script(&mut self, name: &str, arguments: &[&'a str]) -> CommandResult<String> {
        Ok(match (name, arguments) {
            ("add", &[counter, queue, value]) => {
                let id = self.increment(counter)?;
                self.command(&["HSET", ["job:0", "job:1", "job:2"][id % 3], "f0", value])?;
                format!("{id} {}", self.push(queue, &[value])?)
            }
            ("take", &[from, to]) => match open!(self, from, List).pop_front() {
                Some(job) => format!("{job} {}", self.push(to, &[job])?),
                None => NIL.to_owned(),
            },
            ("call", [_, words @ ..]) => self.command(words)?,
            ("long", [counter]) => self.increment(counter)?.to_string(),
            ("fail", [counter]) => self.increment(counter).and(Err("FAILED"))?,
            ("deny", _) => "denied".to_owned(),
            _ => panic!("the model lacks the script {name}"),
        })
    }

    fn increment(&mut self, key: &'a str) -> CommandResult<usize> {
        let text = open!(self, key, String);
        let number = format!("0{text}").parse::<usize>().map_err(|_| "ERR")? + 1;
        *text = number.to_string();
        Ok(number)
    }

    fn push(&mut self, key: &'a str, values: &[&'a str]) -> CommandResult<usize> {
        let list = open!(self, key, List);
        list.extend(values);
        Ok(list.len())
    }
}

/// Converts a reply in RESP2 to the model's form. No value starts with one of RESP's markers.
pub(super) fn plain_reply(encoded: &[u8]) -> String {
    let text = String::from_utf8_lossy(encoded);
    line(
        text.lines()
            .filter_map(|line| match line.split_at_checked(1) {
                Some(("$" | "*", length)) => (length == "-1").then_some(NIL),
                Some(("+" | ":" | "-", rest)) => rest.split(' ').next(),
                _ => Some(line),
            }),
    )
}

fn line<'a>(words: impl Iterator<Item = &'a str>) -> String {
    Vec::from_iter(words).join(" ")
}
