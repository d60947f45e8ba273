//! Fuzz targets for Redis's snapshots and for the payloads of `RESTORE`.

use std::ops::ControlFlow;

use tinykv_types::rdb::file;
use tinykv_types::rdb::payload::{self, Dialect, Encoder, Value};

use crate::Target;

pub(crate) const TARGETS: [Target; 2] = [
    ("rdb_file", snapshot, || {
        include_bytes!("../../../store/redis/types/src/rdb/samples/redis-7.4.rdb").to_vec()
    }),
    // A stream with one entry and one group.
    ("rdb_payload", value, || {
        let node = b"\x1d\x1d\0\0\0\x0a\0\x01\x01\0\x01\x01\x01\x81a\x02\0\x01\x02\x01\0\x01\0\x01\x81b\x02\x04\x01\xff";
        [
            &b"\x0f\x01\x10"[..],
            &1u128.to_be_bytes(),
            node,
            b"\x01\0\x01\x01\x01g\0\0\0\0",
        ]
        .concat()
    }),
];

fn snapshot(mut bytes: &[u8]) {
    let _any_error = file::read(&mut bytes, &mut |_| ControlFlow::Continue(()));
}

/// Checks that an accepted collection can be written and read again.
fn value(body: &[u8]) {
    for (version, dialect) in [(12, Dialect::Redis74), (80, Dialect::Valkey9)] {
        let sealed = payload::seal(body.to_vec(), version);
        let _any_error = payload::decode_libraries(&sealed, &mut |_| true);
        if let Ok(Value::Collection(elements)) = payload::decode(&sealed, &mut |_| true) {
            let mut encoder = Encoder::new(elements[0].kind());
            elements.iter().for_each(|it| encoder.push(it));
            payload::decode(&encoder.finish(dialect), &mut |_| true)
                .expect("a written payload is valid");
        }
    }
}
