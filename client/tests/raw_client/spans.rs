//! Tests the `tracing` spans and events of calls.

use std::io::{self, Write};
use std::sync::{Arc, Mutex};

use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::FmtSpan;
use tracing_subscriber::layer::SubscriberExt;

use super::{Fake, Fault, LONG};

/// Lines written by the subscriber.
#[derive(Clone, Default)]
struct Lines(Arc<Mutex<Vec<u8>>>);

impl Write for Lines {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().expect("no panic").write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test]
async fn each_call_has_a_span_that_records_its_outcome() {
    // With only one dispatcher, `tracing` asks the thread that first reaches an event whether it is
    // enabled, and caches the answer. That thread may belong to another test.
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    let fake = Fake::start().await;
    let client = fake.warm_client(LONG).await;
    let lines = Lines::default();
    let writer = lines.clone();
    let subscriber = tracing_subscriber::fmt()
        .with_max_level(LevelFilter::DEBUG)
        .with_span_events(FmtSpan::CLOSE)
        .with_ansi(false)
        .with_writer(move || writer.clone())
        .finish()
        .with(Targets::new().with_target("tinykv_client", LevelFilter::DEBUG));
    let guard = tracing::subscriber::set_default(subscriber);
    client.put("secret", "hidden").await.expect("all is well");
    fake.world().inject(1, [Fault::Busy(1)]);
    client.get("secret").await.expect("the second time");
    fake.world().inject(1, [Fault::Undetermined]);
    client.put("secret", "x").await.expect_err("nobody knows");
    fake.world().inject(1, [Fault::Refuse("no")]);
    client.put("secret", "x").await.expect_err("refused");
    drop(guard);

    let lines = lines.0.lock().expect("no panic");
    let lines = String::from_utf8_lossy(&lines);
    let closed: Vec<&str> = lines
        .lines()
        .filter(|line| line.contains(": close "))
        .collect();
    let ends = [
        r#"call="raw_put" attempts=1 region=1 store=1 outcome="ok""#,
        r#"call="raw_get" attempts=2 region=1 store=1 outcome="ok""#,
        r#"call="raw_put" attempts=1 region=1 store=1 outcome="undetermined""#,
        r#"call="raw_put" attempts=1 region=1 store=1 outcome="definitely_not""#,
    ];
    assert_eq!(closed.len(), ends.len(), "{lines}");
    for (line, end) in closed.iter().zip(ends) {
        assert!(line.contains(end), "{line}");
    }
    assert_eq!(lines.matches("an attempt failed").count(), 3, "{lines}");
    assert!(!lines.contains("secret") && !lines.contains("hidden"));
}
