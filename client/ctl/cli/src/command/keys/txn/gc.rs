//! `txn gc`: shows the garbage collection safe point and manages the holds on it.

use std::time::{Duration, UNIX_EPOCH};

use serde_json::json;
use tinykv_client::{Timestamp, TransactionClient};

use super::{Failure, Global, parse_duration};

#[derive(Debug, clap::Args)]
pub(super) struct Gc {
    /// Create a hold that keeps the current timestamp readable, and print that timestamp for --at
    #[arg(long, value_name = "NAME", requires = "time")]
    hold: Option<String>,
    /// Duration of the hold, such as 30m or 1h
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration, requires = "hold")]
    time: Option<Duration>,
    /// Release a hold before it expires
    #[arg(long, aliases = ["end", "remove"], value_name = "NAME", conflicts_with = "hold")]
    release: Option<String>,
}

impl Gc {
    pub(super) async fn run(
        self,
        global: &Global,
        client: &TransactionClient,
    ) -> Result<(), Failure> {
        if let Some((name, time)) = self.hold.zip(self.time) {
            let at = client.now().await?;
            client.hold(&name, at, time).await?;
            global.print_result(&json!({ "at": at.0 }), &at.to_string());
            return Ok(());
        }
        let history = client.history().await?;
        if let Some(name) = self.release {
            if history.holds.iter().all(|hold| hold.name != name) {
                return Err(Failure::Refused(format!(
                    "there is no hold {name:?}; `txn gc` lists the holds"
                )));
            }
            client.release(&name).await?;
            global.print_result(&json!({ "released": true }), "OK");
            return Ok(());
        }
        let (safe_point, cleared) = (history.safe_point, history.cleared);
        let mut text = format!(
            "safe point: {}\ncleared: {}",
            format_timestamp(safe_point),
            format_timestamp(cleared)
        );
        let mut holds = Vec::new();
        for hold in history.holds {
            let seconds = hold.left.as_secs();
            let left = humantime::format_duration(Duration::from_secs(seconds));
            text += &format!(
                "\nhold {:?}: {}, for {left}",
                hold.name,
                format_timestamp(hold.at)
            );
            holds.push(json!({ "name": hold.name, "at": hold.at.0, "left_seconds": seconds }));
        }
        let all = json!({ "safe_point": safe_point.0, "cleared": cleared.0, "holds": holds });
        global.print_result(&all, &text);
        Ok(())
    }
}

fn format_timestamp(at: Timestamp) -> String {
    let time = UNIX_EPOCH + Duration::from_millis(at.unix_ms());
    match at.0 {
        0 => "none".to_owned(),
        _ => format!("{at} ({})", humantime::format_rfc3339_seconds(time)),
    }
}
