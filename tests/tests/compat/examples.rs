//! Compiles the unchanged example programs of the releases against today's libraries.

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

#[path = "../../compat/71b9c70/examples/blocking.rs"]
mod blocking_0_1_3;
#[path = "../../compat/71b9c70/examples/cache.rs"]
mod cache_0_1_3;
#[path = "../../compat/71b9c70/examples/first_steps.rs"]
mod first_steps_0_1_3;
#[path = "../../compat/71b9c70/examples/outcomes.rs"]
mod outcomes_0_1_3;
#[path = "../../compat/71b9c70/examples/transactions.rs"]
mod transactions_0_1_3;
#[path = "../../compat/71b9c70/examples/watch.rs"]
mod watch_0_1_3;

#[path = "../../compat/9137c89/examples/cache.rs"]
mod cache_0_1_4;
#[path = "../../compat/9137c89/examples/job_queue.rs"]
mod job_queue_0_1_4;
#[path = "../../compat/9137c89/examples/unique_index.rs"]
mod unique_index_0_1_4;
