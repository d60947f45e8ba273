//! A compiled script in its own Lua state.

use bytes::Bytes;
use tinykv_types::reply::Reply;
use tinykv_types::script::{Invocation, ScriptId};

use crate::convert::{error_line, pop_reply};
use crate::library;
use crate::meter::Meter;
use crate::source::Source;
use crate::vm::frame::{Frame, Kind};
use crate::vm::{Error, Result, Vm};

/// The memory limit of the compiler. Like any C code, it is stopped at twice its limit.
const COMPILE_BYTES_MAX: usize = 16 << 20;

/// The work of starting and ending a run, including the instructions after the last hook.
const RUN_WORK: u64 = 5_000;

/// The position of the writable table of globals on the state's stack.
const GLOBALS_INDEX: i32 = 1;

/// The position of the compiled function on the state's stack.
const FUNCTION_INDEX: i32 = 2;

/// A script that is ready to run.
pub(crate) struct Program {
    vm: Vm,
    is_read_only: bool,
    compile_work: u64,
}

impl Program {
    /// Compiles a script, and charges [`Program::compile_work`]. The error has no meaning if the meter
    /// is stopped.
    pub(crate) fn compile(text: &[u8], meter: &Meter<'_>) -> Result<Program, String> {
        let source = Source::parse(text).inspect_err(|_| meter.add(text.len() as u64))?;
        meter.add(source.work);
        let mut message = Bytes::new();
        let mut build = |frame: &mut Frame<'_>| {
            library::install(frame)?;
            let loaded = frame.load(source.code);
            if let Err(Error::Thrown) = loaded {
                message = error_line(frame.string(-1).unwrap_or_default()).into();
            }
            loaded
        };
        let Some(vm) = meter.charge_time_only(|| Vm::build(meter, COMPILE_BYTES_MAX, &mut build))
        else {
            // A failure is not cached, so every attempt has the full cost.
            meter.add(20 * (RUN_WORK + text.len() as u64));
            let message = String::from_utf8_lossy(&message);
            return Err(format!(
                "ERR Error compiling script (new function): {message}"
            ));
        };
        Ok(Program {
            vm,
            is_read_only: source.is_read_only,
            compile_work: source.work,
        })
    }

    /// Returns the work that a run is charged for compilation, even if the program was cached.
    pub(crate) fn compile_work(&self) -> u64 {
        self.compile_work
    }

    /// Returns the memory of the idle program.
    pub(crate) fn bytes(&self) -> usize {
        self.vm.bytes()
    }

    /// Runs the script. Returns `None` only if the meter is stopped.
    pub(crate) fn run(&mut self, invocation: Invocation<'_>, meter: &Meter<'_>) -> Option<Reply> {
        meter.add(RUN_WORK + self.bytes() as u64 / 32);
        meter.flush();
        if self.is_read_only {
            meter.with_host(|host| {
                host.forbid_writes();
                Ok(())
            })?;
        }
        self.vm
            .run(meter, invocation.memory_bytes_max, |frame| {
                execute(frame, invocation)
            })
            .ok()
    }
}

fn execute(frame: &mut Frame<'_>, invocation: Invocation<'_>) -> Result<Reply> {
    frame
        .session()
        .random
        .set(library::math::initial_state(invocation.seed));
    for (name, words) in [("KEYS", invocation.keys), ("ARGV", invocation.arguments)] {
        frame.push_table()?;
        for (position, word) in (1..).zip(words) {
            frame.push_string(word)?;
            frame.set_item(-2, position)?;
        }
        frame.set_field(GLOBALS_INDEX, name)?;
    }
    frame.push_copy(FUNCTION_INDEX)?;
    match frame.call(0, Some(1)) {
        Ok(()) => pop_reply(frame, 0),
        Err(Error::Thrown) => error_reply(frame, invocation.id),
        Err(error) => Err(error),
    }
}

/// Returns the reply for the error on top of the stack.
fn error_reply(frame: &mut Frame<'_>, id: ScriptId) -> Result<Reply> {
    let mut message = if frame.kind(-1) == Kind::Table {
        frame.push_field(-1, "err")?;
        error_line(frame.coerce(-1)?.as_deref().unwrap_or(b"ERR unknown error"))
    } else {
        error_line(&[b"ERR ", &*library::base::describe(frame, -1)?].concat())
    };
    frame.hold(message.len())?;
    if let Some(line) = frame.session().error_line.get() {
        message.extend(format!(" script: {id}, on @user_script:{line}.").bytes());
    }
    Ok(Reply::Error(message.into()))
}
