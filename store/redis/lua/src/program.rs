//! A compiled script or a loaded library, in its own Lua state.

use tinykv_types::functions::Function;
use tinykv_types::reply::Reply;
use tinykv_types::script::Invocation;

use crate::convert::{error_line, pop_reply};
use crate::library::{self, registration};
use crate::meter::Meter;
use crate::source::{Form, Source};
use crate::vm::frame::{Frame, Kind};
use crate::vm::{Error, Result, Vm};

/// The memory limit of the compiler. Like any C code, it is stopped at twice its limit.
const COMPILE_BYTES_MAX: usize = 16 << 20;

/// The work of starting and ending a run, including the instructions after the last hook.
const RUN_WORK: u64 = 5_000;

/// The position of the writable table of globals on the state's stack.
const GLOBALS_INDEX: i32 = 1;

/// The position of a script's compiled function, or of a library's callbacks, on the state's stack.
const CODE_INDEX: i32 = 2;

/// A script that is ready to run.
pub(crate) struct Program {
    vm: Vm,
    is_read_only: bool,
    compile_work: u64,
}

impl Program {
    /// Compiles a text, and charges [`Program::compile_work`]. Also returns a library's functions. The
    /// error has no meaning if the meter is stopped.
    pub(crate) fn compile(
        text: &[u8],
        form: Form,
        meter: &Meter<'_>,
    ) -> Result<(Program, Vec<Function>), String> {
        let source = Source::parse(text, form).inspect_err(|_| meter.add(text.len() as u64))?;
        meter.add(source.work);
        let (mut message, mut functions) = (String::new(), Vec::new());
        let mut build = |frame: &mut Frame<'_>| {
            library::install(frame)?;
            if form == Form::Library {
                registration::begin(frame)?;
            }
            let (stage, cause) = match (frame.load(source.code, form.chunk_name()), form) {
                (Err(Error::Thrown), _) => {
                    let stage = match form {
                        Form::Script => "compiling script (new function)",
                        Form::Library => "compiling function",
                    };
                    (stage, error_line(frame.string(-1).unwrap_or_default()))
                }
                (Ok(()), Form::Library) => match registration::finish(frame) {
                    Err(Error::Thrown) => ("registering functions", error_text(frame)?),
                    registered => return registered.map(|all| functions = all),
                },
                (loaded, _) => return loaded,
            };
            message = format!("ERR Error {stage}: {}", String::from_utf8_lossy(&cause));
            Err(Error::Thrown)
        };
        let Some(vm) = meter.charge_time_only(|| Vm::build(meter, COMPILE_BYTES_MAX, &mut build))
        else {
            // A failure is not cached, so every attempt has the full cost.
            meter.add(20 * (RUN_WORK + text.len() as u64));
            return Err(message);
        };
        let program = Program {
            vm,
            is_read_only: source.is_read_only,
            compile_work: source.work,
        };
        Ok((program, functions))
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
    frame.push_copy(CODE_INDEX)?;
    if let Some(name) = invocation.function
        && frame.push_field(-1, &String::from_utf8_lossy(name).to_ascii_lowercase())? == Kind::Nil
    {
        return Ok(Reply::error("Function not found"));
    }
    let callee = frame.top();
    for (name, words) in [("KEYS", invocation.keys), ("ARGV", invocation.arguments)] {
        frame.push_table()?;
        for (position, word) in (1..).zip(words) {
            frame.push_string(word)?;
            frame.set_item(-2, position)?;
        }
        if invocation.function.is_none() {
            frame.set_field(GLOBALS_INDEX, name)?;
        }
    }
    match frame.call(frame.top() - callee, Some(1)) {
        Ok(()) => pop_reply(frame, 0),
        Err(Error::Thrown) => error_reply(frame, invocation),
        Err(error) => Err(error),
    }
}

/// Returns the reply for the error on top of the stack.
fn error_reply(frame: &mut Frame<'_>, invocation: Invocation<'_>) -> Result<Reply> {
    let mut message = error_text(frame)?;
    frame.hold(message.len())?;
    if let Some(line) = frame.session().error_line.get() {
        let name = invocation.function.map(String::from_utf8_lossy);
        let name = name.unwrap_or_else(|| invocation.id.to_string().into());
        let chunk = Form::of(invocation).chunk_name().to_string_lossy();
        message.extend(format!(" script: {name}, on {chunk}:{line}.").bytes());
    }
    Ok(Reply::Error(message.into()))
}

/// Returns the code and the message of the error on top of the stack.
fn error_text(frame: &mut Frame<'_>) -> Result<Vec<u8>> {
    Ok(if frame.kind(-1) == Kind::Table {
        frame.push_field(-1, "err")?;
        error_line(frame.coerce(-1)?.as_deref().unwrap_or(b"ERR unknown error"))
    } else {
        error_line(&[b"ERR ", &*library::base::describe(frame, -1)?].concat())
    })
}
