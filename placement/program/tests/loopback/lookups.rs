//! Regions of many keys and ranges at once: what the calls of newer clients of TiKV find is what the
//! single look-ups find.

use futures::future::join_all;
use futures::stream;
use tinykv_keys::memcomparable;
use tinykv_proto::pdpb::{self, ErrorType};
use tonic::Code;

use crate::cluster::{Placement, directory, error};

#[tokio::test]
async fn a_batch_query_matches_single_lookups() {
    let data = directory();
    let placement = Placement::start(data.path()).await;
    let mut client = placement.client().await;
    let header = placement.header();
    let early = pdpb::QueryRegionRequest {
        header: header.clone(),
        ids: vec![1],
        ..Default::default()
    };
    let answers = client.query_region(stream::iter([early])).await;
    let mut answers = answers.expect("a stream").into_inner();
    let early = answers.message().await.expect("an answer").expect("one");
    let (kind, _) = error(early.header).expect("nothing is there yet");
    assert_eq!(kind, ErrorType::NotBootstrapped);

    let (_, regions) = placement.bootstrap().await;
    for plain in [false, true] {
        let key = |text: &[u8]| {
            if plain {
                text.to_vec()
            } else {
                memcomparable::encode(text)
            }
        };
        let keys: Vec<bytes::Bytes> = [&b"a"[..], b"r", b"s", b"x", b"x\0\0\0zz", b"z", &[0xFF; 9]]
            .into_iter()
            .map(|text| key(text).into())
            .collect();
        let query = pdpb::QueryRegionRequest {
            header: header.clone(),
            ids: vec![regions[2].id, 999_999],
            keys: keys.clone(),
            prev_keys: keys.clone(),
        };
        let mut client = placement.client().await;
        let answers = client
            .query_region(stream::iter([query.clone(), query]))
            .await;
        let mut answers = answers.expect("a stream").into_inner();
        let first = answers.message().await.expect("an answer").expect("one");
        let second = answers.message().await.expect("an answer").expect("one");
        assert_eq!(first, second);
        assert!(answers.message().await.expect("the end").is_none());

        assert_eq!(error(first.header.clone()), None);
        assert_eq!(first.key_id_map.len(), keys.len());
        assert!(first.regions_by_id.contains_key(&regions[2].id));
        assert!(!first.regions_by_id.contains_key(&999_999));
        // Each single look-up waits a second for its region's leader.
        let compare = async |(at, region_key): (usize, bytes::Bytes)| {
            let mut client = client.clone();
            let request = pdpb::GetRegionRequest {
                header: header.clone(),
                region_key,
                ..Default::default()
            };
            let here = client.get_region(request.clone()).await.expect("a region");
            let before = client.get_prev_region(request).await.expect("an answer");
            for (id, single) in [
                (first.key_id_map[at], here.into_inner()),
                (first.prev_key_id_map[at], before.into_inner()),
            ] {
                let found = first.regions_by_id.get(&id).cloned().unwrap_or_default();
                assert_eq!(found.region, single.region, "plain: {plain}, key {at}");
                assert_eq!(found.leader, single.leader);
            }
        };
        join_all(keys.into_iter().enumerate().map(compare)).await;
    }

    let many = pdpb::QueryRegionRequest {
        header,
        ids: vec![1; 10_001],
        ..Default::default()
    };
    let answers = client.query_region(stream::iter([many])).await;
    let mut answers = answers.expect("a stream").into_inner();
    let status = answers.message().await.expect_err("too many");
    assert_eq!(status.code(), Code::InvalidArgument, "{status}");
    placement.stop().await;
}

#[tokio::test]
async fn a_batch_scan_returns_each_region_once() {
    let data = directory();
    let placement = Placement::start(data.path()).await;
    placement.bootstrap().await;
    let mut client = placement.client().await;
    let range = |start: &'static [u8], end: &'static [u8]| pdpb::KeyRange {
        start_key: start.into(),
        end_key: end.into(),
    };
    let scan = |ranges, limit| pdpb::BatchScanRegionsRequest {
        header: placement.header(),
        ranges,
        limit,
    };
    let request = pdpb::ScanRegionsRequest {
        header: placement.header(),
        ..Default::default()
    };
    let all = client.scan_regions(request).await.expect("regions");
    let all = all.into_inner().regions;

    let three = vec![range(b"", b"b"), range(b"b", b"c"), range(b"c", b"")];
    let whole = client.batch_scan_regions(scan(three.clone(), 0)).await;
    assert_eq!(whole.expect("regions").into_inner().regions, all);
    let two = client.batch_scan_regions(scan(three, 2)).await;
    assert_eq!(two.expect("regions").into_inner().regions, all[..2]);
    let first = client
        .batch_scan_regions(scan(vec![range(b"", b"a"), range(b"a", b"b")], 0))
        .await;
    assert_eq!(first.expect("regions").into_inner().regions, all[..1]);

    for ranges in [
        vec![range(b"b", b"a")],
        vec![range(b"a", b"c"), range(b"b", b"d")],
        vec![range(b"a", b""), range(b"b", b"d")],
    ] {
        let refused = client.batch_scan_regions(scan(ranges, 0)).await;
        let refused = refused.expect("an answer").into_inner();
        let (kind, sentence) = error(refused.header).expect("a mistake");
        assert_eq!(kind, ErrorType::Unknown, "{sentence}");
        assert!(refused.regions.is_empty());
    }
    placement.stop().await;
}
