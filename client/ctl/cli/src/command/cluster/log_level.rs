//! `log-level`: shows or changes the log level of running processes.

use futures::future::join_all;
use serde::Serialize;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output;

use crate::processes;
use crate::status::fetch_overview;
use crate::store_ref::StoreRef;

#[derive(Debug, clap::Args)]
pub(crate) struct LogLevel {
    /// Log level to use until the process restarts; debug logs every call [default: show the
    /// current levels]
    #[arg(value_parser = ["error", "warn", "info", "debug", "trace"])]
    level: Option<String>,
    /// Only this store
    #[arg(long, value_name = "STORE")]
    store: Option<StoreRef>,
    /// Only the members of the placement driver
    #[arg(long, conflicts_with = "store")]
    members: bool,
}

#[derive(Debug, Serialize)]
struct Row<'a> {
    process: &'a str,
    level: String,
}

impl LogLevel {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let store = match &self.store {
            Some(store) => Some(store.id(global).await?),
            None => None,
        };
        let mut all = processes::list_all(
            &fetch_overview(&global.link()).await?,
            &global.credentials,
            global.call_timeout(),
        );
        if self.members || store.is_some() {
            all.retain(|process| process.store == store);
        }
        if let Some(id) = store.filter(|_| all.is_empty()) {
            return Err(Failure::Refused(format!(
                "there is no store {id}; see `store list`"
            )));
        }
        let level = self.level.unwrap_or_default();
        let answers = join_all(all.iter().map(|process| process.fetch_vitals(&level))).await;
        let rows = all.iter().zip(&answers).filter_map(|(it, vitals)| {
            Some(Row {
                process: &it.name,
                level: vitals.clone().ok()?.log_level,
            })
        });
        output::list(
            global.output(),
            &rows.collect::<Vec<_>>(),
            &["process", "level"],
            |it| vec![it.process.to_owned(), it.level.clone()],
        );
        answers.into_iter().try_for_each(|answer| answer.map(drop))
    }
}
