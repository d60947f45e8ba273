//! Checks that `proto/src/generated` matches the .proto files, and regenerates it.
//!
//! Region errors are not boxed: that would speed up gets, but change public types of `tinykv-client`.

use std::error::Error;
use std::fs;
use std::path::Path;

/// Every .proto file, relative to `proto`.
const FILES: [&str; 17] = [
    "etcdserverpb.proto",
    "metapb.proto",
    "eraftpb.proto",
    "errorpb.proto",
    "pdpb.proto",
    "keyspacepb.proto",
    "kvrpcpb.proto",
    "tikvpb.proto",
    "tinykv/backup.proto",
    "tinykv/check.proto",
    "tinykv/explain.proto",
    "tinykv/peer.proto",
    "tinykv/placement.proto",
    "tinykv/security.proto",
    "tinykv/store.proto",
    "tinykv/feed.proto",
    "tinykv/rebuild.proto",
];

/// The parts of a `KeyError`, which are boxed: every pair of an answer has room for one.
const RARE: [&str; 9] = [
    "locked",
    "conflict",
    "already_exist",
    "deadlock",
    "commit_ts_expired",
    "txn_not_found",
    "assertion_failed",
    "primary_mismatch",
    "txn_lock_not_found",
];

#[test]
fn it_is_up_to_date() -> Result<(), Box<dyn Error>> {
    let folder = tempfile::tempdir()?;
    let boxed = |builder: tonic_prost_build::Builder, field: &&str| {
        builder.boxed(format!(".kvrpcpb.KeyError.{field}"))
    };
    RARE.iter()
        .fold(tonic_prost_build::configure(), boxed)
        .bytes(".")
        .message_attribute(
            ".tinykv.explain",
            r#"#[cfg_attr(feature = "serde", derive(serde::Serialize))]"#,
        )
        .generate_default_stubs(true)
        .include_file("packages.rs")
        .out_dir(folder.path())
        .compile_fds(protox::compile(FILES, [".."])?)?;

    let kept = Path::new("../src/generated");
    let mut written = Vec::new();
    for file in fs::read_dir(folder.path())? {
        let name = file?.file_name();
        let code = share_unary_code(&fs::read_to_string(folder.path().join(&name))?);
        if fs::read_to_string(kept.join(&name)).ok().as_ref() != Some(&code) {
            fs::write(kept.join(&name), code)?;
            written.push(name);
        }
    }
    assert!(
        written.is_empty(),
        "the .proto files had changed; commit what was written into proto/src/generated: {written:?}"
    );
    Ok(())
}

/// Rewrites the unary methods of clients and servers to use `proto/src/unary.rs`.
fn share_unary_code(generated: &str) -> String {
    const CODEC: &str = "tonic_prost::ProstCodec::default()";
    const CALLS: [(&str, &str); 2] = [
        (
            "self.inner.unary(req, path, codec)",
            "crate::unary::call(&mut self.inner, req, path, codec)",
        ),
        (
            "grpc.unary(method, req)",
            "crate::unary::serve(&mut grpc, method, req)",
        ),
    ];
    // Each method makes its codec and then its call.
    let mut methods = generated.split(CODEC);
    let mut code = methods.next().unwrap_or_default().to_owned();
    for method in methods {
        match CALLS.iter().find(|(call, _)| method.contains(call)) {
            Some((call, shared)) => {
                code.push_str("crate::unary::Codec");
                code.push_str(&method.replace(call, shared));
            }
            None => code.extend([CODEC, method]),
        }
    }
    assert!(!code.contains(".unary("), "tonic generates other code now");
    code.replace("B: Body + ", "B: Body<Data = Bytes> + ")
}
