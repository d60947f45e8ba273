//! Redis's Lua scripts and functions, in a sandbox.
//!
//! Each script or library has a Lua 5.1 state of its own. After a run the state's memory is restored byte
//! for byte. So a run leaves nothing behind, and its counted work does not depend on earlier runs.
//!
//! Instructions, allocations and library functions are charged to [`Host::spend`]. The cost of a few
//! operations inside Lua cannot be counted, so a server also needs [`Scripts::with_thread_clock`].

mod cache;
mod clock;
mod convert;
mod library;
mod meter;
mod number;
mod program;
mod source;
mod vm;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use tinykv_types::functions::Function;
use tinykv_types::reply::{Protocol, Reply};
use tinykv_types::script::{Host, Interpreter, Invocation, ScriptId};
use tinykv_types::unit::{Limit, Stop};

use crate::cache::Cache;
use crate::clock::Clock;
pub use crate::clock::thread_time;
use crate::meter::{GRACE_NS, Meter};
use crate::program::Program;
use crate::source::Form;

/// Maximum length of a script's text in bytes.
pub const SCRIPT_BYTES_MAX: usize = 1 << 20;

/// Default limit for the memory of the cached texts.
const TEXTS_BYTES_MAX: usize = 16 << 20;

/// Default limit for the idle interpreters. Each takes over 64 KiB, which also limits their number.
const IDLE_BYTES_MAX: usize = 32 << 20;

/// The budget of [`check`].
const CHECK_WORK_MAX: u64 = 1_000_000_000;

/// Returns the id of a script.
pub fn script_id(text: &[u8]) -> ScriptId {
    let digest = digest(&SHA1_FOR_LEGACY_USE_ONLY, text);
    ScriptId(digest.as_ref().try_into().expect("SHA-1 has 20 bytes"))
}

/// Compiles a script without running it. Returns Redis's error, with its code, if it is invalid.
///
/// An ordinary script takes up to 50 ns per byte. One that needs over a second of
/// [processor time](thread_time) is refused.
pub fn check(text: &[u8]) -> Result<(), String> {
    let too_costly = "ERR compiling the script takes more than 1 s or 32 MiB";
    compile_once(text, Form::Script, too_costly).map(drop)
}

/// Runs a library's code, within the time of [`check`]. This is a [`tinykv_types::functions::Loader`].
pub fn load_library(code: &[u8]) -> Result<(ScriptId, Vec<Function>), String> {
    let too_costly = "ERR FUNCTION LOAD timeout: the library takes more than 1 s or 16 MiB";
    compile_once(code, Form::Library, too_costly).map(|functions| (script_id(code), functions))
}

fn compile_once(text: &[u8], form: Form, too_costly: &str) -> Result<Vec<Function>, String> {
    let mut host = CheckHost { work: 0 };
    let meter = Meter::new(&mut host, Some(&thread_time), GRACE_NS);
    let compiled = Program::compile(text, form, &meter);
    meter.finish().map_err(|_| too_costly)?;
    compiled.map(|(_, functions)| functions)
}

/// A store's bounded cache of script texts and of idle interpreters. Threads share it.
///
/// By default it holds up to 16 MiB of texts and 32 MiB of interpreters, and drops the least recently used.
pub struct Scripts {
    texts: Mutex<Cache<ScriptId, Bytes>>,
    idle: Mutex<Cache<IdleKey, Box<Program>>>,
    clock: Option<Clock>,
}

/// A text, its use, and a user.
type IdleKey = (ScriptId, Form, Arc<str>);

/// Runs the scripts of one call.
#[derive(Debug)]
pub struct Runner<'a> {
    scripts: &'a Scripts,
    user: &'a str,
    /// The call's own texts, sorted by id. They remain available if the cache drops them.
    texts: Vec<(ScriptId, &'a Bytes)>,
    /// The uncounted time that is still free. Runs share it, or many short ones would never be charged.
    grace_ns: AtomicU64,
}

impl Scripts {
    /// Returns a cache whose runs are also charged for time that far exceeds their counted work.
    ///
    /// This stops a script that repeats a slow instruction, such as a comparison of long strings. Time
    /// in [`Host::call`] is not charged. The thread that runs the script reads the clock twice for each
    /// command, so the clock should be cheap.
    pub fn with_clock(clock: Arc<dyn Fn() -> Duration + Send + Sync>) -> Scripts {
        Scripts {
            clock: Some(Clock::Custom(clock)),
            ..Scripts::default()
        }
    }

    /// Like [`Scripts::with_clock`], with a cheap estimate of [`thread_time`]. A script is not charged for
    /// the pauses of a busy machine.
    pub fn with_thread_clock() -> Scripts {
        Scripts {
            clock: Some(Clock::Thread),
            ..Scripts::default()
        }
    }

    /// Empties the cache, and limits it to `bytes` of texts and twice as much of interpreters.
    #[must_use]
    pub fn with_capacity(self, bytes: usize) -> Scripts {
        Scripts {
            texts: Mutex::new(Cache::new(bytes)),
            idle: Mutex::new(Cache::new(2 * bytes)),
            ..self
        }
    }

    /// Returns a runner for the scripts in `texts`, which it adds to the cache, and for the cached ones.
    /// Different users never share an interpreter. This is cheap if `texts` is empty.
    pub fn runner<'a>(&'a self, user: &'a str, texts: &'a [Bytes]) -> Runner<'a> {
        let mut texts: Vec<_> = texts.iter().map(|text| (script_id(text), text)).collect();
        texts.sort_unstable_by_key(|(id, _)| *id);
        for (id, text) in &texts {
            let mut cached = self.texts.lock();
            if text.len() <= SCRIPT_BYTES_MAX && cached.get(id).is_none() {
                // The copy does not keep the rest of a request's buffer alive.
                cached.insert(*id, Bytes::copy_from_slice(text), text.len());
            }
        }
        Runner {
            scripts: self,
            user,
            texts,
            grace_ns: AtomicU64::new(GRACE_NS),
        }
    }
}

impl Default for Scripts {
    fn default() -> Scripts {
        Scripts {
            texts: Mutex::new(Cache::new(TEXTS_BYTES_MAX)),
            idle: Mutex::new(Cache::new(IDLE_BYTES_MAX)),
            clock: None,
        }
    }
}

impl fmt::Debug for Scripts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Scripts").finish_non_exhaustive()
    }
}

impl Runner<'_> {
    fn text(&self, id: ScriptId) -> Option<Bytes> {
        match self.texts.binary_search_by_key(&id, |(id, _)| *id) {
            Ok(index) => Some(self.texts[index].1.clone()),
            Err(_) => self.scripts.texts.lock().get(&id),
        }
    }
}

impl Interpreter for Runner<'_> {
    fn run(&self, invocation: Invocation<'_>, host: &mut dyn Host) -> Result<Reply, Stop> {
        let text = self
            .text(invocation.id)
            .ok_or(Stop::NeedsScript(invocation.id))?;
        let form = Form::of(invocation);
        let key = (invocation.id, form, Arc::from(self.user));
        let idle = self.scripts.idle.lock().take(&key);
        let grace_ns = self.grace_ns.load(Ordering::Relaxed);
        let clock = self.scripts.clock.as_ref().map(Clock::reader);
        let meter = Meter::new(host, clock.as_deref(), grace_ns);
        let compiled = match idle {
            Some(program) => {
                meter.add(program.compile_work());
                Ok(program)
            }
            None => Program::compile(&text, form, &meter).map(|(program, _)| Box::new(program)),
        };
        let reply = match compiled {
            Ok(mut program) => {
                let reply = program.run(invocation, &meter);
                let bytes = program.bytes() + self.user.len();
                let evicted = self.scripts.idle.lock().insert(key, program, bytes);
                drop(evicted);
                reply
            }
            Err(error) => Some(Reply::Error(error.into())),
        };
        let finished = meter.finish();
        self.grace_ns.store(meter.grace_ns(), Ordering::Relaxed);
        finished.map(|()| reply.expect("only a stopped run has no reply"))
    }
}

/// The host of [`check`], which has a budget and no commands.
struct CheckHost {
    work: u64,
}

impl Host for CheckHost {
    fn call(&mut self, _: &[Bytes], _: Protocol) -> Result<Reply, Stop> {
        Err(Stop::Unavailable)
    }

    fn spend(&mut self, work: u64) -> Result<(), Stop> {
        self.work += work;
        if self.work > CHECK_WORK_MAX {
            return Err(Stop::Exceeded(Limit::Work));
        }
        Ok(())
    }

    fn forbid_writes(&mut self) {}

    fn allows(&self, _: &[Bytes]) -> Option<bool> {
        None
    }
}

#[cfg(test)]
mod tests;
