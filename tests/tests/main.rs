//! The tests on clusters of real processes that `tour` leaves out. They need the feature `cluster`.
//!
//! They form a single program, because each additional one would link the whole product again.

mod accidents;
mod applications;
mod backup;
mod chaos;
mod compat;
mod copies;
mod damage;
mod examples;
mod explain;
mod exposure;
mod feeds;
mod followers;
mod foreign;
mod full_disk;
mod hosts;
mod limits;
mod load;
mod many_regions;
mod newcomer;
mod offline;
mod order;
mod portable;
mod redis_limits;
mod regions;
mod security;
mod space;
mod unreachable;

use std::net::TcpListener;
use std::path::Path;

use tinykv_harness::fixtures::{TIME_LIMIT, within_limit};
use tinykv_harness::{Cluster, Node, free_ports, http};
use tinykv_test_environment as _;

/// Returns the program that runs every role and the command-line tool.
fn binary() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_role"))
}

/// Returns the sum of a store's series that start with `name`.
fn metric(cluster: &Cluster, store: usize, name: &str) -> u64 {
    let text = within_limit(http::get(cluster.address(Node::Store(store)), "/metrics"));
    let values = text
        .lines()
        .filter(|it| it.starts_with(name))
        .filter_map(|it| it.rsplit(' ').next()?.parse::<u64>().ok());
    values.reduce(|sum, value| sum + value).expect(name)
}

/// Returns a `--port-offset` for a playground of one store.
fn playground_offset() -> u16 {
    let is_free = |port: u16| TcpListener::bind(("127.0.0.1", port)).is_ok();
    std::iter::repeat_with(|| free_ports(1).expect("a port")[0] - 20_160)
        .find(|offset| [2_379, 6_380, 7_340].iter().all(|it| is_free(it + offset)))
        .expect("the iterator is endless")
}
