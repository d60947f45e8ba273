//! The signals that end a command.

use futures::future::OptionFuture;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::failure::Failure;

/// A listener for Ctrl-C, SIGTERM and SIGHUP (a closed terminal), which are all treated alike.
pub(crate) struct Signals {
    interrupt: Signal,
    terminate: Signal,
    /// Absent under `nohup`, whose protection a handler would end.
    hang_up: Option<Signal>,
}

impl Signals {
    pub(crate) fn listen() -> Result<Signals, Failure> {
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

    pub(crate) async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            Some(_) = OptionFuture::from(self.hang_up.as_mut().map(Signal::recv)) => {}
        }
    }
}

/// Returns whether the process ignores SIGHUP.
fn ignores_hang_up() -> bool {
    // SAFETY: zeros are a valid `sigaction`. Without a new action, the call only fills it.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        libc::sigaction(libc::SIGHUP, std::ptr::null(), &raw mut action) == 0
            && action.sa_sigaction == libc::SIG_IGN
    }
}
