//! Compiles the unchanged example programs of a release against today's libraries.

#![expect(dead_code, unreachable_pub, reason = "the programs are only compiled")]

#[path = "../../compat/9625d27/examples/cache.rs"]
mod cache;
#[path = "../../compat/9625d27/examples/embedded.rs"]
mod embedded;
#[path = "../../compat/9625d27/examples/first_steps.rs"]
mod first_steps;
#[path = "../../compat/9625d27/examples/outcomes.rs"]
mod outcomes;
#[path = "../../compat/9625d27/examples/transactions.rs"]
mod transactions;
#[path = "../../compat/9625d27/examples/waiting.rs"]
mod waiting;
#[path = "../../compat/9625d27/examples/watch.rs"]
mod watch;
