//! Loads and lists Redis's libraries of functions in the cluster.

use bytes::Bytes;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_records::text::escaped;
use tinykv_redis::functions::{FunctionStore, find_refused};
use tinykv_types::reply::Reply;

/// Loads libraries, and replaces those of the same names. Fails with the titles of those that are refused.
pub(super) async fn load(global: &Global, texts: &[Bytes]) -> Result<(), Failure> {
    let mut problems = Vec::new();
    for text in texts {
        let words = vec![
            "FUNCTION".into(),
            "LOAD".into(),
            "REPLACE".into(),
            text.clone(),
        ];
        match execute(global, words).await {
            Err(Failure::Refused(reason)) => problems.push(format!(
                "the functions of `{}` were not imported: {reason}",
                title(text)
            )),
            other => other?,
        }
    }
    if problems.is_empty() {
        Ok(())
    } else {
        Err(Failure::Refused(problems.join("\n")))
    }
}

/// Returns a description of each library that [`load`] would refuse.
pub(super) fn check(texts: &[Bytes]) -> Vec<String> {
    let describe = |(text, error): (&Bytes, Reply)| {
        format!(
            "the functions of `{}` cannot be imported: {}",
            title(text),
            failure(&error)
        )
    };
    find_refused(texts).into_iter().map(describe).collect()
}

/// Runs a `FUNCTION` command. The removal of a missing library succeeds, so that it can be repeated.
pub(super) async fn execute(global: &Global, words: Vec<Bytes>) -> Result<(), Failure> {
    let store = FunctionStore::new(global.raw_client());
    match Box::pin(store.execute(words)).await {
        Err(reply) if reply != Reply::error("Library not found") => Err(failure(&reply)),
        _ => Ok(()),
    }
}

/// Returns the texts of all libraries.
pub(super) async fn texts(global: &Global) -> Result<Vec<Bytes>, Failure> {
    let store = FunctionStore::new(global.raw_client());
    let libraries = Box::pin(store.libraries())
        .await
        .map_err(|it| failure(&it))?;
    Ok(libraries.iter().map(|it| it.code.clone()).collect())
}

/// Returns the first line of a library, which has its name.
pub(super) fn title(text: &[u8]) -> String {
    let line = text.split(|byte| *byte == b'\n').next();
    format!("{:.200}", escaped(line.unwrap_or_default()))
}

fn failure(reply: &Reply) -> Failure {
    let text = reply.error_text().unwrap_or_default().into_owned();
    if text.starts_with("TRYAGAIN") || text.starts_with("UNDETERMINED") {
        Failure::Unreachable(text)
    } else {
        Failure::Refused(text)
    }
}
