use std::mem::take;

use super::*;

const LEADERS: StoreId = StoreId(1);
const FOLLOWERS: StoreId = StoreId(2);

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// Returns a store that wants support, and its first request.
fn requester(boot: u64, now: Duration) -> (StoreSupport, SupportRequest) {
    let mut store = StoreSupport::new(boot);
    store.set_wanted(0, vec![FOLLOWERS]);
    let (_, request) = store.poll(now)[0];
    (store, request)
}

fn promise(
    supporter: &mut StoreSupport,
    boot: u64,
    request: SupportRequest,
    now: u64,
) -> SupportPromise {
    supporter
        .on_request(LEADERS, boot, request, ms(now))
        .expect("granted")
}

#[test]
fn a_promise_counts_from_its_request_and_allows_for_drift() {
    let (mut store, request) = requester(1, ms(1_000));
    let promise = promise(&mut StoreSupport::new(1), 1, request, 7);
    store.on_promise(FOLLOWERS, promise, ms(1_040));
    assert_eq!(
        store.changes,
        [(FOLLOWERS, SupportChange::Received(promise.epoch))]
    );
    assert_eq!(store.renewals[0].valid_until, ms(1_000) + HOLD_MIN * 2 / 3);
    assert_eq!(store.poll(ms(1_100))[0].1.hold, HOLD_MIN + ms(80));
}

#[test]
fn silence_ends_support_on_both_sides() {
    let (mut store, request) = requester(1, ms(0));
    let mut supporter = StoreSupport::new(1);
    let first = promise(&mut supporter, 1, request, 0);
    store.on_promise(FOLLOWERS, first, ms(0));
    store.poll(LOST_AFTER);
    assert_eq!(
        store.changes.last(),
        Some(&(FOLLOWERS, SupportChange::Lost))
    );
    supporter.changes.clear();
    supporter.poll(LOST_AFTER);
    assert_eq!(supporter.changes, []);
    supporter.poll(WITHDRAW_AFTER);
    let withdrawn = SupportChange::Withdrawn {
        epoch: first.epoch,
        hold_until: HOLD_MIN,
        silence: WITHDRAW_AFTER,
    };
    assert_eq!(take(&mut supporter.changes), [(LEADERS, withdrawn)]);
    assert!(promise(&mut supporter, 1, request, 500).epoch > first.epoch);
}

#[test]
fn a_restart_of_either_store_ends_the_epoch() {
    let (_, request) = requester(1, ms(0));
    let mut supporter = StoreSupport::new(1);
    let first = promise(&mut supporter, 1, request, 0);
    let second = promise(&mut supporter, 2, request, 1);
    assert!(second.epoch > first.epoch);
    assert_eq!(supporter.on_request(LEADERS, 1, request, ms(2)), None);
    assert!(promise(&mut StoreSupport::new(2), 2, request, 0).epoch > second.epoch);

    let (mut restarted, _) = requester(2, ms(0));
    restarted.on_promise(FOLLOWERS, first, ms(1));
    assert_eq!(
        restarted.renewals,
        [],
        "the request was made on another clock"
    );
}

#[test]
fn a_hold_that_a_restart_would_not_cover_is_refused() {
    let request = SupportRequest {
        sent_at: ms(0),
        hold: HOLD_MAX + ms(1),
    };
    assert_eq!(
        StoreSupport::new(1).on_request(LEADERS, 1, request, ms(0)),
        None
    );
}

#[test]
fn a_late_promise_of_an_older_epoch_renews_nothing() {
    let (mut store, request) = requester(1, ms(0));
    let mut supporter = StoreSupport::new(1);
    let first = promise(&mut supporter, 1, request, 0);
    supporter.withdraw(first.epoch, ms(1));
    store.on_promise(FOLLOWERS, promise(&mut supporter, 1, request, 2), ms(3));
    store.renewals.clear();
    store.on_promise(FOLLOWERS, first, ms(4));
    assert_eq!(store.renewals, []);
}
