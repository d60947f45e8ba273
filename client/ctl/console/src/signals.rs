//! The signals that end a command.

use std::ffi::c_int;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::OptionFuture;
use nix::sys::signal::{SIGINT, SaFlags, SigAction, SigHandler, SigSet, sigaction};
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::failure::Failure;

/// A listener for Ctrl-C, SIGTERM and SIGHUP (a closed terminal), which are all treated alike.
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
    /// Absent under `nohup`, whose protection a handler would end.
    hang_up: Option<Signal>,
}

impl Signals {
    /// Installs the handlers.
    pub fn listen() -> Result<Signals, Failure> {
        let listen = |kind| {
            signal(kind).map_err(|error| Failure::Refused(format!("signal handler: {error}")))
        };
        Ok(Signals {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
            hang_up: (!ignores_hang_up())
                .then(|| listen(SignalKind::hangup()))
                .transpose()?,
        })
    }

    /// Waits for the next of the signals.
    pub async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            Some(_) = OptionFuture::from(self.hang_up.as_mut().map(Signal::recv)) => {}
        }
    }
}

/// The first Ctrl-C, for a command that blocks its runtime. A second one kills the process.
pub struct Interrupt(&'static AtomicBool);

impl Interrupt {
    /// Installs the handler.
    pub fn catch_once() -> Interrupt {
        static HAS_COME: AtomicBool = AtomicBool::new(false);
        extern "C" fn on_signal(_: c_int) {
            HAS_COME.store(true, Ordering::SeqCst);
        }
        let flags = SaFlags::SA_RESETHAND | SaFlags::SA_RESTART;
        let action = SigAction::new(SigHandler::Handler(on_signal), flags, SigSet::empty());
        // SAFETY: the handler only stores to an atomic.
        unsafe { sigaction(SIGINT, &action) }.expect("SIGINT can be caught");
        Interrupt(&HAS_COME)
    }

    /// Returns whether the user has pressed Ctrl-C.
    pub fn has_come(&self) -> bool {
        self.0.load(Ordering::SeqCst)
    }
}

/// Returns whether the process ignores SIGHUP.
pub fn ignores_hang_up() -> bool {
    // nix cannot read an action without replacing it.
    // SAFETY: zeros are a valid `sigaction`. Without a new action, the call only fills it.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        libc::sigaction(libc::SIGHUP, std::ptr::null(), &raw mut action) == 0
            && action.sa_sigaction == libc::SIG_IGN
    }
}
