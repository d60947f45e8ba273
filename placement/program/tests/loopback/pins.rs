//! Pins as `tinykv-ctl` sets, lists and releases them.

use bytes::Bytes;
use tinykv_proto::pdpb::ErrorType;
use tinykv_proto::placement::add_operator_request::Action;
use tinykv_proto::placement::{
    AddOperatorRequest, PinStatus, PinsRequest, PinsResponse, SplitAtKeys, TransferLeaderTo,
};

use super::cluster::{Placement, directory, error, eventually};
use super::hand::Hand;
use super::heartbeats::Link;

impl Hand {
    async fn pins(&mut self, request: PinsRequest) -> PinsResponse {
        let reply = self.client.pins(request).await;
        reply.expect("an answer").into_inner()
    }

    async fn pin(&mut self, pin: Vec<Bytes>) -> Option<(ErrorType, String)> {
        let request = PinsRequest {
            pin,
            ..PinsRequest::default()
        };
        error(self.pins(request).await.header)
    }
}

fn listing(start_key: Bytes, end_key: Bytes) -> PinsRequest {
    PinsRequest {
        start_key,
        end_key,
        limit: u32::MAX,
        ..PinsRequest::default()
    }
}

#[tokio::test]
async fn an_operator_pins_its_goal_even_if_that_is_met() {
    let data = directory();
    let placement = Placement::start(data.path()).await;
    let (mut store, regions) = placement.bootstrap().await;
    store.beat().await;
    let region = &regions[1];
    let _link = Link::open(&store, region, 5).await;
    let mut hand = Hand::new(&placement).await;
    let key = Bytes::from([&region.start_key[..], b"-inside"].concat());
    let transfer = Action::TransferLeader(TransferLeaderTo { store_id: store.id });
    let split = Action::Split(SplitAtKeys {
        keys: vec![key.clone()],
    });
    for (action, needs_operator) in [(transfer, false), (split, true)] {
        let request = AddOperatorRequest {
            region_id: region.id,
            action: Some(action),
            pin: true,
            ..AddOperatorRequest::default()
        };
        let reply = hand.client.add_operator(request).await;
        let reply = reply.expect("an answer").into_inner();
        assert_eq!(error(reply.header), None);
        assert_eq!(
            (reply.operator.is_some(), reply.is_pinned),
            (needs_operator, true)
        );
    }
    let led = PinStatus {
        key: region.start_key.clone(),
        leader_store_id: store.id,
        region_id: region.id,
        ..PinStatus::default()
    };
    let unsplit = PinStatus {
        key: key.clone(),
        difference: "no region begins here".to_owned(),
        ..PinStatus::default()
    };
    assert_eq!(hand.pin(vec![led.key.clone()]).await, None);
    let all = hand.pins(listing(Bytes::new(), Bytes::new())).await;
    assert_eq!(all.pins, [led.clone(), unsplit], "a pin keeps its leader");
    let release = PinsRequest {
        release: vec![key, "unknown".into()],
        ..listing(Bytes::new(), Bytes::new())
    };
    let rest = hand.pins(release).await;
    assert_eq!((rest.released, rest.pins), (1, vec![led]));
    placement.stop().await;
}

#[tokio::test]
async fn the_most_pins_survive_a_restart_and_enlarge_no_heartbeat() {
    let data = directory();
    let placement = Placement::start(data.path()).await;
    let (mut store, _) = placement.bootstrap().await;
    let mut hand = Hand::new(&placement).await;
    let before = store
        .beat()
        .await
        .state_copy
        .expect("the store has no copy");
    let bound = |number: u32| Bytes::from(format!("{number:06}"));
    for first in (0..100_000).step_by(1_000) {
        assert_eq!(
            hand.pin((first..first + 1_000).map(bound).collect()).await,
            None
        );
    }
    let after = store
        .beat()
        .await
        .state_copy
        .expect("the store has no copy");
    assert_eq!(after.rows.len(), before.rows.len());
    let (kind, sentence) = hand.pin(vec![bound(100_000)]).await.expect("refused");
    assert_eq!(kind, ErrorType::InvalidValue);
    assert!(sentence.contains("at most 100000 pins"), "{sentence}");
    assert_eq!(hand.pin(vec![bound(7)]).await, None, "it is pinned already");
    drop(hand);
    placement.stop().await;

    // The replay of so many pins can take longer than a call waits for a leader.
    let placement = Placement::launch(data.path(), &["--addr", "127.0.0.1:0"]).await;
    let mut hand = Hand::new(&placement).await;
    eventually("a leader", async || {
        hand.client.pins(PinsRequest::default()).await.ok()
    })
    .await;
    for (from, to, count, has_more) in [(0, 5_000, 1_000, true), (99_990, 200_000, 10, false)] {
        let page = hand.pins(listing(bound(from), bound(to))).await;
        assert_eq!((page.pins.len(), page.has_more), (count, has_more));
        assert_eq!(page.pins[0].key, bound(from));
    }
    placement.stop().await;
}
