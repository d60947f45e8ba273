//! The encoding of calls, and the sender's decisions.

use tinykv_command::stamp::Stamp;
use tinykv_command::value::Digest;

use super::*;
use crate::unit::Ending;

fn attempts() -> Attempts {
    let unit = Unit {
        commands: vec![vec![Bytes::from("lpop"), Bytes::from("queue")]],
        watched: vec![Check {
            key: Bytes::from("watched"),
            digest: Some(Digest(u128::MAX)),
        }],
        ..Unit::default()
    };
    Attempts::new(
        vec![unit],
        Some(Grants::default()),
        PlacementTime(1),
        u64::MAX,
    )
}

#[test]
fn a_request_round_trips_and_corrupt_input_is_refused() {
    let request = Request::Call(attempts().call);
    let encoded = request.encode();
    assert_eq!(Request::decode(&encoded, usize::MAX), Ok(request));
    for at in 0..encoded.len() {
        assert_eq!(
            Request::decode(&encoded.slice(..at), usize::MAX),
            Err(Malformed)
        );
        for byte in 0..=u8::MAX {
            let mut damaged = encoded.to_vec();
            damaged[at] = byte;
            if let Ok(other) = Request::decode(&damaged.into(), usize::MAX) {
                assert_eq!(Request::decode(&other.encode(), usize::MAX), Ok(other));
            }
        }
    }
}

#[test]
fn the_fields_of_version_7_are_encoded_only_if_they_are_used() {
    let mut call = attempts().call;
    let plain = call.encode();
    call.waiter = Some(Waiter {
        id: WaiterId(5),
        left_ms: None,
    });
    assert_eq!(call.encode(), [&plain[..], &[0, 0, 1, 5, 0, 0]].concat());
    assert_eq!(
        Request::decode(&call.encode(), usize::MAX),
        Ok(Request::Call(call))
    );
}

#[test]
fn stamps_travel_beside_a_message_and_do_not_change_it() {
    let stamp = Stamp {
        sequence: 7,
        ..Stamp::default()
    };
    let (mut received, mut sent) = (attempts().call, attempts().call);
    assert!(sent.encode_stamps().is_empty());
    sent.units[0].stamps = vec![Some(stamp)];
    assert_eq!(sent.encode(), received.encode());
    let encoded = sent.encode_stamps();
    let truncated = encoded.slice(..encoded.len() - 1);
    assert_eq!(received.add_stamps(&truncated, usize::MAX), Err(Malformed));
    assert_eq!(received.add_stamps(&encoded, usize::MAX), Ok(()));
    assert_eq!(received, sent);

    let mut results = vec![UnitResult::default(); 2];
    let plain = Response::Ran(results.clone());
    results[1].stamps = vec![stamp];
    let decode = |stamps| Response::decode_with_stamps(&plain.encode(), &stamps);
    assert_eq!(
        decode(UnitResult::encode_stamps(&results)),
        Ok(Response::Ran(results))
    );
    assert_eq!(decode(Bytes::new()).as_ref(), Ok(&plain));
}

#[test]
fn a_large_reply_is_not_moved_by_its_encoding() {
    let ran = |lens: &[usize]| {
        let mut result = UnitResult::default();
        for len in lens {
            result.push_reply(*len, |out| out.extend((0..*len).map(|it| it as u8)));
        }
        (result.replies[0].as_ptr(), Response::Ran(vec![result]))
    };
    for lens in [&[100][..], &[100_000], &[100_000, 5], &[5, 100_000]] {
        assert!(
            ran(lens).1.into_encoded() == ran(lens).1.encode(),
            "{lens:?}"
        );
    }
    let (address, response) = ran(&[100_000]);
    let Ok(Response::Ran(results)) = Response::decode(&response.into_encoded()) else {
        panic!("the response has changed");
    };
    assert_eq!(results[0].replies[0].as_ptr(), address);
}

#[test]
fn the_format_of_receipts_is_stable() {
    let response = Response::Ran(vec![UnitResult {
        replies: vec![Bytes::from(":1\r\n")],
        ending: Ending::Failed("E".to_owned()),
        ..UnitResult::default()
    }]);
    let stored = Bytes::from("\x01\x00\x01\x01\x04:1\r\n\x03\x01E\x00\x00");
    assert_eq!(response.encode(), stored);
    assert_eq!(Response::decode(&stored), Ok(response));
}

#[test]
fn a_call_with_an_unknown_outcome_keeps_its_id() {
    let mut attempts = attempts();
    let late = |ms| Response::WrongDeadline(PlacementTime(ms));
    assert_eq!(attempts.on_response(late(100_000)), NextStep::Send);
    attempts.on_undetermined();
    assert_eq!(attempts.on_response(late(200_000)), NextStep::Undetermined);
    assert_eq!(
        attempts.call.id.deadline,
        PlacementTime(100_000 + CALL_LIFETIME_MS)
    );
}
