//! Pairs of requests that race, such as a write that overtakes a script before its log entry.

use std::time::Duration;

use super::calls::Pipeline;
use super::commands::read;
use super::{Application, Scenario};

impl Application {
    /// Overwrites a key that a script has read.
    pub(super) async fn race_raw_write(&self) {
        let script = self.reply("EVALSHA call 1 count INCR count".to_owned());
        let write = async {
            self.pause(5).await;
            self.overwrite("count").await;
        };
        futures::join!(script, write);
        self.reply(read("count")).await;
    }

    /// Returns the home key and the paged key of [`Application::race_pages`], if this seed runs it.
    pub(crate) fn raced_keys(&self) -> Option<[&'static str; 2]> {
        (self.scenario == Scenario::PageRaces).then_some(["queue", "fields"])
    }

    /// Rewrites a key's pages just before another region's leader locks and reads them.
    pub(super) async fn race_pages(&self) {
        let transaction = self.call(Pipeline {
            units: vec![vec!["LPOP queue".to_owned(), read("fields")]],
            ..Pipeline::default()
        });
        futures::join!(self.reply(self.set_all_fields()), transaction);
    }

    /// Reads a key or a field just after its expiry, which a script removes just before.
    pub(super) async fn race_expiry(&self) {
        let value = self.value();
        let (key, write, expire, persist) = if self.net.chance(3) {
            (
                "cache",
                format!("RPUSH cache {value}"),
                "PEXPIRE cache 20",
                "PERSIST cache",
            )
        } else {
            (
                "online",
                format!("HSET online f0 {value} f2 {value}"),
                "HPEXPIRE online 20 FIELDS 1 f0",
                "HPERSIST online FIELDS 1 f0",
            )
        };
        let units = vec![vec![write, expire.to_owned()]];
        self.call(Pipeline {
            units,
            ..Pipeline::default()
        })
        .await;
        let reader = async {
            self.net.sleep(Duration::from_millis(20)).await;
            self.reply(read(key)).await
        };
        futures::join!(
            self.reply(format!("EVALSHA call 1 {key} {persist}")),
            reader
        );
    }
}
