//! Requests that overtake a script between its evaluation on the pool and its log entry.

use std::time::Duration;

use super::Application;
use super::calls::Pipeline;
use super::commands::read;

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
