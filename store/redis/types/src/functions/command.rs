//! The subcommands of `FUNCTION`.

use bytes::Bytes;

use super::{
    FLAGS, Function, Libraries, Library, Loader, TOO_LARGE, check_name, codec, error_reply,
};
use crate::commands::arguments::{Options, excerpt, help, keyword};
use crate::failure::{Failure, Outcome, ensure, error, error_with_code};
use crate::rdb::{self, payload};
use crate::reply::Reply;
use crate::{commands, glob};

/// Maximum number of steps for matching a pattern against the names of all libraries.
const MATCH_STEPS_MAX: u64 = 64 << 20;

const HELP: &[&str] = &[
    "DELETE <library>",
    "    Remove a library.",
    "DUMP",
    "    Return all libraries in serialized form.",
    "FLUSH [ASYNC|SYNC]",
    "    Remove all libraries.",
    "KILL",
    "    Return an error: a function ends when its budget is spent.",
    "LIST [LIBRARYNAME <pattern>] [WITHCODE]",
    "    Describe the libraries and their functions.",
    "LOAD [REPLACE] <code>",
    "    Store a library for all stores, and return its name.",
    "RESTORE <payload> [APPEND|REPLACE|FLUSH]",
    "    Load the libraries from the reply of DUMP.",
    "STATS",
    "    Count the libraries and functions.",
];

/// The way in which a `FUNCTION` command uses the libraries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// Reads at most their names and those of their functions.
    Describe,
    /// Reads their code.
    ReadCode,
    /// Runs code, and adds or replaces libraries.
    Load,
    /// Removes one.
    Delete,
    /// Removes all.
    Flush,
}

impl Usage {
    /// Returns whether the libraries may change.
    pub fn writes(self) -> bool {
        !matches!(self, Usage::Describe | Usage::ReadCode)
    }
}

/// Classifies the words of a `FUNCTION` command.
pub fn usage(words: &[Bytes]) -> Usage {
    match words.get(1).map(|word| keyword(word)).as_deref() {
        Some("load" | "restore") => Usage::Load,
        Some("dump") => Usage::ReadCode,
        Some("delete") => Usage::Delete,
        Some("flush") => Usage::Flush,
        Some("list") if words.iter().any(|word| keyword(word) == "withcode") => Usage::ReadCode,
        _ => Usage::Describe,
    }
}

/// Describes a `FUNCTION` command that may change the libraries, without their code.
pub fn describe_change(words: &[Bytes]) -> Option<String> {
    let name = match usage(words) {
        Usage::Describe | Usage::ReadCode => return None,
        Usage::Load => parse_name(words.last()?).ok(),
        Usage::Delete => words.get(2).filter(|it| check_name(it).is_ok()).cloned(),
        Usage::Flush => None,
    };
    let subcommand = keyword(&words[1]).to_uppercase();
    Some(match name {
        Some(name) => format!("FUNCTION {subcommand} {}", excerpt(&name)),
        None => format!("FUNCTION {subcommand}"),
    })
}

impl Libraries {
    /// Executes a `FUNCTION` command. Returns its reply, and the libraries after it.
    ///
    /// # Errors
    /// Returns the reply of a command that has failed.
    pub fn execute(&self, words: &[Bytes], loader: Loader) -> Result<(Reply, Libraries), Reply> {
        let spec = commands::find(b"function").expect("the table has the command");
        spec.check_arity(words).map_err(Reply::coded_error)?;
        let mut next = self.clone();
        let outcome = match &*keyword(&words[1]) {
            "load" => next.load(&words[2..], loader),
            "delete" => ensure(next.remove(&words[2]), "Library not found").map(|()| Reply::OK),
            "flush" => next.flush(words),
            "list" => self.list(Options(&words[2..])),
            "dump" => {
                let codes = Vec::from_iter(self.iter().map(|it| it.code.clone()));
                Ok(Reply::Bulk(payload::encode_libraries(&codes)))
            }
            "restore" => next.restore(words, loader),
            "stats" => Ok(self.stats()),
            "kill" => Err(error_with_code(
                "NOTBUSY No scripts in execution right now.",
            )),
            _ => Ok(help(words, HELP)),
        };
        Ok((outcome.map_err(|failure| error_reply(*failure))?, next))
    }

    fn load(&mut self, arguments: &[Bytes], loader: Loader) -> Outcome {
        let (code, options) = arguments.split_last().expect("the arity is checked");
        if let Some(option) = options.iter().find(|word| keyword(word) != "replace") {
            return Err(error(&format!("Unknown option given: {}", excerpt(option))));
        }
        let name = parse_name(code)?;
        if self.remove(&name) && options.is_empty() {
            return Err(error(&format!(
                "Library '{}' already exists",
                excerpt(&name)
            )));
        }
        self.insert(compile(code, loader)?)?;
        Ok(Reply::Bulk(name))
    }

    fn restore(&mut self, words: &[Bytes], loader: Loader) -> Outcome {
        let policy = words.get(3).map(|word| keyword(word));
        match policy.as_deref() {
            _ if words.len() > 4 => return Err(too_many_arguments(words)),
            None | Some("append" | "replace") => {}
            Some("flush") => *self = Libraries::default(),
            _ => {
                return Err(error(
                    "Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
                ));
            }
        }
        // A compressed text is held in both forms.
        let mut room = 2 * codec::BYTES_MAX;
        let codes = payload::decode_libraries(&words[2], &mut |bytes| {
            room = room.saturating_sub(bytes);
            room > 0
        });
        let codes = codes.map_err(|cause| match cause {
            rdb::Error::Stopped => error(TOO_LARGE),
            cause => commands::payloads::refusal(cause),
        })?;
        // A function may have moved from one of the replaced libraries to another.
        if policy.as_deref() == Some("replace") {
            for code in &codes {
                self.remove(&parse_name(code)?);
            }
        }
        for code in &codes {
            self.insert(compile(code, loader)?)?;
        }
        Ok(Reply::OK)
    }

    fn flush(&mut self, words: &[Bytes]) -> Outcome {
        match &words[2..] {
            [] => {}
            [mode] => ensure(
                matches!(&*keyword(mode), "sync" | "async"),
                "FUNCTION FLUSH only supports SYNC|ASYNC option",
            )?,
            _ => return Err(too_many_arguments(words)),
        }
        *self = Libraries::default();
        Ok(Reply::OK)
    }

    fn list(&self, mut options: Options<'_>) -> Outcome {
        let (mut with_code, mut pattern) = (false, None);
        while let Ok(word) = options.value() {
            match &*keyword(word) {
                "withcode" if !with_code => with_code = true,
                "libraryname" if pattern.is_none() => {
                    let missing = |_| error("library name argument was not given");
                    pattern = Some(options.value().map_err(missing)?.to_ascii_lowercase());
                }
                _ => return Err(error(&format!("Unknown argument {}", excerpt(word)))),
            }
        }
        let (mut replies, mut steps) = (Vec::new(), MATCH_STEPS_MAX);
        let pattern = pattern.as_deref().unwrap_or(b"*");
        for library in self.iter() {
            let matches =
                glob::matches_within(pattern, &library.name.to_ascii_lowercase(), &mut steps);
            if matches.ok_or_else(|| error("the pattern needs too many steps"))? {
                let functions = library.functions.iter().map(describe).collect();
                let mut fields = vec![
                    ("library_name", Reply::Bulk(library.name.clone())),
                    ("engine", Reply::text("LUA")),
                    ("functions", Reply::Array(functions)),
                ];
                fields
                    .extend(with_code.then(|| ("library_code", Reply::Bulk(library.code.clone()))));
                replies.push(Reply::record(fields));
            }
        }
        Ok(Reply::Array(replies))
    }

    fn stats(&self) -> Reply {
        let counts = Reply::record(vec![
            ("libraries_count", Reply::count(self.by_name.len() as u64)),
            (
                "functions_count",
                Reply::count(self.by_function.len() as u64),
            ),
        ]);
        Reply::record(vec![
            ("running_script", Reply::Null),
            ("engines", Reply::record(vec![("LUA", counts)])),
        ])
    }
}

fn compile(code: &Bytes, loader: Loader) -> Outcome<Library> {
    let name = parse_name(code)?;
    let (id, functions) = loader(code).map_err(|text| error_with_code(&text))?;
    ensure(!functions.is_empty(), "No functions registered")?;
    Ok(Library {
        name,
        code: code.clone(),
        id,
        functions,
    })
}

/// Checks a library's first line, such as `#!lua name=jobs`, and returns the name.
fn parse_name(code: &Bytes) -> Outcome<Bytes> {
    let invalid = || error("Invalid library metadata");
    ensure(code.starts_with(b"#!"), "Missing library metadata")?;
    let end = code.iter().position(|byte| *byte == b'\n');
    let mut parts = code[2..end.ok_or_else(invalid)?].split(u8::is_ascii_whitespace);
    let (engine, mut name) = (parts.next().unwrap_or_default(), None);
    for part in parts.filter(|part| !part.is_empty()) {
        if !keyword(part).starts_with("name=") {
            return Err(error(&format!(
                "Invalid metadata value given: {}",
                excerpt(part)
            )));
        }
        ensure(
            name.is_none(),
            "Invalid metadata value, name argument was given multiple times",
        )?;
        name = Some(match &part["name=".len()..] {
            [quote @ (b'"' | b'\''), rest @ ..] => {
                rest.strip_suffix(&[*quote]).ok_or_else(invalid)?
            }
            bare => bare,
        });
    }
    let name = name.ok_or_else(|| error("Library name was not given"))?;
    check_name(name).map_err(error)?;
    match &*keyword(engine) {
        "lua" => Ok(code.slice_ref(name)),
        _ => Err(error(&format!("Engine '{}' not found", excerpt(engine)))),
    }
}

fn describe(function: &Function) -> Reply {
    let flags = (0..FLAGS.len()).filter(|bit| function.flags >> bit & 1 == 1);
    Reply::record(vec![
        ("name", Reply::Bulk(function.name.clone())),
        ("description", Reply::optional(function.description.clone())),
        (
            "flags",
            Reply::Set(flags.map(|bit| Reply::simple(FLAGS[bit])).collect()),
        ),
    ])
}

fn too_many_arguments(words: &[Bytes]) -> Box<Failure> {
    error(&format!(
        "unknown subcommand or wrong number of arguments for '{}'. Try FUNCTION HELP.",
        excerpt(&words[1])
    ))
}
