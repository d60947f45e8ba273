//! The Rust client under the conditions of real programs, and the means to test those programs.

mod limits;
mod locks;
mod playground;
mod sizes;
mod transactions;

#[expect(dead_code, reason = "it is a program of its own")]
#[path = "../../client/examples/unique_index.rs"]
mod unique_index;

use std::error::Error;
use std::io::{self, Write};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tinykv_client::ClientBuilder;
use tinykv_harness::operator::split;
use tinykv_harness::{Cluster, scenario};
use tracing::level_filters::LevelFilter;
use tracing::subscriber::DefaultGuard;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt;

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

const PATIENCE: Duration = Duration::from_secs(60);

// SAFETY: the C runtime calls the functions in this section before `main`, and this one needs only the C
// library.
#[unsafe(link_section = ".init_array")]
#[used]
static BEFORE_MAIN: extern "C" fn() = name_the_program;

/// Lets `Playground::start` find the program, as an installed one would be found.
extern "C" fn name_the_program() {
    // SAFETY: the process has only one thread before `main`.
    unsafe { std::env::set_var("TINYKV_CTL", crate::binary()) };
}

/// Runs a test on a cluster with one placement member, which is split at the key `m`.
fn with_cluster(stores: usize, test: impl AsyncFnOnce(&mut Cluster, ClientBuilder) -> Outcome) {
    crate::within_limit(async {
        let planned = Cluster::new(crate::binary(), 1, stores).expect("a plan");
        let mut cluster = scenario::start(planned).await?;
        split(&cluster.placements(), &["m"], PATIENCE).await?;
        let builder = ClientBuilder::new(cluster.placements().join(",")).deadline(PATIENCE);
        let outcome = Box::pin(test(&mut cluster, builder)).await;
        outcome.map_err(|error| format!("{error}\n{}", cluster.logs()))
    });
}

/// The client's trace events on this thread.
#[derive(Clone, Default)]
struct Events(Arc<Mutex<Vec<u8>>>);

impl Events {
    /// Records events until the guard is dropped.
    fn record() -> (Events, DefaultGuard) {
        // With only one dispatcher, `tracing` caches whether an event is enabled on the first thread that
        // reaches it. That thread may belong to another test.
        std::mem::forget(tracing::Dispatch::new(tracing_subscriber::registry()));
        let events = Events::default();
        let writer = events.clone();
        let subscriber = tracing_subscriber::fmt()
            .with_max_level(LevelFilter::DEBUG)
            .with_ansi(false)
            .with_writer(move || writer.clone())
            .finish()
            .with(Targets::new().with_target("tinykv_client", LevelFilter::DEBUG));
        (events, tracing::subscriber::set_default(subscriber))
    }

    fn text(&self) -> String {
        String::from_utf8_lossy(&self.0.lock().expect("no panic")).into_owned()
    }
}

impl Write for Events {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().expect("no panic").write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
