//! Measuring requests before they are decoded.

use bytes::Bytes;
use prost::Message;
use tinykv_proto::footprint::measure;
use tinykv_proto::kvrpcpb::{Context, GetRequest, KvPair, RawBatchPutRequest};
use tinykv_proto::shape::{Method, Shaped};
use tinykv_proto::tikvpb::BatchCommandsRequest;
use tonic::Code;

fn batch_put(pairs: usize) -> Vec<u8> {
    let request = RawBatchPutRequest {
        pairs: vec![KvPair::default(); pairs],
        ttls: vec![1; pairs],
        ..Default::default()
    };
    request.encode_to_vec()
}

#[test]
fn the_footprint_covers_the_lists_that_decoding_allocates() {
    let shape = RawBatchPutRequest::SHAPE;
    for pairs in [3, 513, 200_000] {
        let message = batch_put(pairs);
        let measured = measure(shape, &message).expect("within the limit");
        let decoded = RawBatchPutRequest::decode(Bytes::from(message)).expect("valid");
        let allocated = decoded.pairs.capacity() * size_of::<KvPair>()
            + decoded.ttls.capacity() * size_of::<u64>();
        assert!((allocated..=2 * allocated).contains(&measured), "{pairs}");
    }
}

#[test]
fn packed_numbers_count_singly_and_unknown_fields_do_not_count() {
    let size = |locks, unknown: &[u8]| {
        let context = Context {
            resolved_locks: vec![u64::MAX; locks],
            ..Default::default()
        };
        let request = GetRequest {
            context: Some(context),
            ..Default::default()
        };
        let message = [&request.encode_to_vec(), unknown].concat();
        measure(GetRequest::SHAPE, &message).expect("valid")
    };
    assert_eq!(size(1_000, b"") - size(0, b""), 16_000);
    assert_eq!(size(0, b"\xfa\x7f\x01x"), size(0, b""));
}

#[test]
fn a_request_with_too_many_entries_is_refused_with_the_name_of_the_list() {
    let refusal = measure(RawBatchPutRequest::SHAPE, &batch_put(300_000)).expect_err("too many");
    assert_eq!(refusal.code(), Code::InvalidArgument);
    assert!(refusal.message().contains("`pairs`"), "{refusal}");
}

#[test]
fn a_huge_text_is_refused_with_its_name() {
    let request = RawBatchPutRequest {
        cf: "x".repeat(2 << 20),
        ..Default::default()
    };
    let refusal =
        measure(RawBatchPutRequest::SHAPE, &request.encode_to_vec()).expect_err("too long");
    assert!(refusal.message().contains("`cf`"), "{refusal}");
}

#[test]
fn a_field_that_outgrows_its_message_is_refused() {
    // A call of three bytes, whose batch of puts claims the four bytes after it.
    let message = b"\x0a\x03\x82\x01\x04\x12\x00\x12\x00";
    let refusal = measure(BatchCommandsRequest::SHAPE, message).expect_err("malformed");
    assert_eq!(refusal.code(), Code::Internal);
}

#[test]
fn every_method_is_found_by_its_path() {
    for method in Method::all() {
        let found = Method::find(method.path).map(|it| it.path);
        assert_eq!(found, Some(method.path));
    }
    assert!(Method::find("/pdpb.PD/Tso").is_some_and(|it| it.streams_requests));
}
