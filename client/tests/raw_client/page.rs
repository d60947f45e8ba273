//! `docs/rust-client.md` says what is so: its programs are the examples, which work, and its figures are
//! the client's.

use std::assert_matches;

use tinykv_client::batch::{PART_BYTES_MAX, PART_KEYS_MAX};
use tinykv_client::range::{PAGE_BYTES, PAGE_PAIRS};
use tinykv_client::retry::{BACKOFF_FIRST, BACKOFF_MAX};
use tinykv_client::{Doubt, Error, Options};
use tinykv_keys::{KEY_BYTES_MAX, VALUE_BYTES_MAX};

use super::{Fake, Fault, LONG, bytes, first_steps, outcomes};

const PAGE: &str = include_str!("../../../docs/rust-client.md");

#[test]
fn documented_programs_match_the_examples() {
    for program in [
        include_str!("../../examples/first_steps.rs"),
        include_str!("../../examples/blocking.rs"),
        include_str!("../../examples/outcomes.rs"),
        include_str!("../../examples/transactions.rs"),
    ] {
        let block = format!("```rust\n{program}```\n");
        assert!(PAGE.contains(&block), "not on the page:\n{program}");
    }
}

#[test]
fn documented_numbers_match_the_client_constants() {
    let seconds = Options::default().deadline.as_secs();
    let (first, longest) = (BACKOFF_FIRST.as_millis(), BACKOFF_MAX.as_millis());
    let (pairs, page) = (PAGE_PAIRS / 1_000, PAGE_BYTES >> 20);
    for sentence in [
        format!("| key | {} KiB |", KEY_BYTES_MAX >> 10),
        format!("| value | {} MiB |", VALUE_BYTES_MAX >> 20),
        format!(
            "up to {PART_KEYS_MAX} keys and {} MiB",
            PART_BYTES_MAX >> 20
        ),
        format!(
            "{pairs},{:03} pairs, cut after {page} MiB",
            PAGE_PAIRS % 1_000
        ),
        format!("attempts and waits: {seconds} s unless"),
        format!("waits up to {first} ms at first, up to {longest} ms later"),
    ] {
        assert!(PAGE.contains(&sentence), "not on the page: {sentence}");
    }
}

#[tokio::test]
async fn documented_programs_run_successfully() {
    let fake = Fake::start().await;
    let client = fake.client(LONG);
    first_steps::first_steps(&client)
        .await
        .expect("all is well");
    assert_eq!(fake.world().data.len(), 3);

    // The answer to the first write of an order is lost, and the second write settles it.
    let client = fake.warm_client(LONG).await;
    fake.world().inject(1, [Fault::Undetermined]);
    let stored = outcomes::store_order(&client, 7, "two apples").await;
    stored.expect("the second time");
    assert_eq!(fake.world().data[&bytes("order/7")], "two apples");
    assert_eq!(fake.world().count("put"), 2);

    // A refusal of the second does not settle what the first did.
    fake.world().inject(1, [Fault::Undetermined]);
    fake.world().inject(1, [const { Fault::Refuse("no") }; 4]);
    let error = outcomes::store_order(&client, 8, "one").await;
    let error = error.expect_err("nobody knows");
    assert_matches!(
        error,
        Error::Undetermined {
            doubt: Doubt::Told { .. },
            ..
        }
    );
}
