//! Checks that `proto/src/generated` matches the .proto files, and regenerates it.
//!
//! Region errors are not boxed: that would speed up gets, but change public types of `tinykv-client`.

mod shapes;

use std::error::Error;
use std::fs;
use std::path::Path;

/// Every .proto file, relative to `proto`.
const FILES: [&str; 19] = [
    "etcdserverpb.proto",
    "metapb.proto",
    "eraftpb.proto",
    "errorpb.proto",
    "pdpb.proto",
    "keyspacepb.proto",
    "kvrpcpb.proto",
    "tikvpb.proto",
    "tinykv/archive.proto",
    "tinykv/backup.proto",
    "tinykv/check.proto",
    "tinykv/explain.proto",
    "tinykv/export.proto",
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
    let descriptors = protox::compile(FILES, [".."])?;
    let tables = shapes::generate(descriptors.clone())?;
    fs::write(folder.path().join("shapes.rs"), tables)?;
    RARE.iter()
        .fold(tonic_prost_build::configure(), boxed)
        // A request or a response may have 200,000 pairs.
        .boxed(".kvrpcpb.KvPair.error")
        .bytes(".")
        .message_attribute(
            ".tinykv.explain",
            r#"#[cfg_attr(feature = "serde", derive(serde::Serialize))]"#,
        )
        .generate_default_stubs(true)
        .include_file("packages.rs")
        .out_dir(folder.path())
        .compile_fds(descriptors)?;

    let kept = Path::new("../src/generated");
    let mut written = Vec::new();
    for file in fs::read_dir(folder.path())? {
        let name = file?.file_name();
        let code = fs::read_to_string(folder.path().join(&name))?;
        let code = measure_streams(&share_unary_code(&code));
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
    let client = [
        "self.inner\n                .ready()",
        "self.inner.unary(req, path, codec).await",
    ];
    let code = replace_bodies(generated, client, |body| {
        let path = body.split('"').find(|it| it.starts_with('/'));
        let path = path.expect("a method has a path");
        format!("crate::unary::call(&mut self.inner, request.into_request(), {path:?}).await")
    });
    let server = [
        "let accept_compression_encodings =",
        "grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)",
    ];
    let code = replace_bodies(&code, server, |body| {
        let method = body.split([' ', '(']).find(|it| it.ends_with("Svc"));
        let method = method.expect("a method has a type");
        format!(
            "crate::unary::serve(crate::unary::configured_server!(self), {method}(self.inner.clone()), req)"
        )
    });
    assert!(!code.contains(".unary("), "tonic generates other code now");
    code.replace("B: Body + ", "B: Body<Data = Bytes> + ")
}

/// Rewrites the streaming methods of servers to use `proto/src/footprint.rs`.
fn measure_streams(generated: &str) -> String {
    let next_line = "\n                        let mut grpc = tonic::server::Grpc::new(codec)";
    let measured = format!("crate::footprint::StreamCodec::default();{next_line}");
    let plain = format!("tonic_prost::ProstCodec::default();{next_line}");
    let code = generated.replace(&plain, &measured);
    assert_eq!(
        code.matches("tonic::server::Grpc::new").count(),
        code.matches(&measured).count(),
        "tonic generates other code now"
    );
    code
}

/// Replaces each text that ends with `last`, from the nearest `first` on.
fn replace_bodies(
    mut rest: &str,
    [first, last]: [&str; 2],
    new: impl Fn(&str) -> String,
) -> String {
    let mut code = String::new();
    while let Some((before, after)) = rest.split_once(last) {
        let (kept, body) = before.rsplit_once(first).expect("tonic's usual code");
        code.extend([kept, &new(body)]);
        rest = after;
    }
    code + rest
}
