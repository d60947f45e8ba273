//! `BatchCommands` with calls that stay encoded.
//!
//! The generated messages hold each call in an enum of about a kilobyte. Copying those from queue to queue
//! costs more than the rest of a get. Here each caller encodes and decodes only its own message. A call's
//! *kind* is its field number in that enum.

use bytes::{Buf, Bytes};
use prost::Message;
use prost::encoding::{
    WireType, decode_key, decode_varint, encode_key, encode_varint, encoded_len_varint, key_len,
};
use tonic::body::Body;
use tonic::client::{Grpc, GrpcService};
use tonic::codegen::tokio_stream::{Stream, StreamExt};
use tonic::codegen::{StdError, http};
use tonic::{Request, Status, Streaming};

use crate::unary::{Codec, Encoded, Outgoing};

/// A `BatchCommandsResponse` whose responses are not decoded.
#[derive(Message)]
pub struct Responses {
    /// The responses, for [`unwrap_call`].
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub calls: Vec<Bytes>,
    /// The ids of their requests.
    #[prost(uint64, repeated, tag = "2")]
    pub ids: Vec<u64>,
    /// Whether the store is stopping.
    #[prost(bool, tag = "1000")]
    pub is_closing: bool,
}

/// Opens a stream that sends and receives encoded messages.
///
/// # Errors
/// The connection fails, or the store refuses the stream.
pub async fn open<T>(
    mut client: Grpc<T>,
    messages: impl Stream<Item = Vec<u8>> + Send + 'static,
) -> Result<Streaming<Bytes>, Status>
where
    T: GrpcService<Body, ResponseBody = Body, Error: Into<StdError>>,
{
    client
        .ready()
        .await
        .map_err(|error| Status::from_error(error.into()))?;
    let messages = messages.map(|it| Box::new(Encoded(it)) as Outgoing);
    let path = http::uri::PathAndQuery::from_static("/tikvpb.Tikv/BatchCommands");
    Ok(client
        .streaming(Request::new(messages), path, Codec)
        .await?
        .into_inner())
}

/// Begins a call in an encoded batch. Its message of `len` bytes must follow.
pub fn begin_call(batch: &mut Vec<u8>, id: u64, kind: u32, len: usize) {
    let wrapped_len = key_len(kind) + encoded_len_varint(len as u64) + len;
    encode_key(2, WireType::Varint, batch);
    encode_varint(id, batch);
    for (field, len) in [(1, wrapped_len), (kind, len)] {
        encode_key(field, WireType::LengthDelimited, batch);
        encode_varint(len as u64, batch);
    }
}

/// Returns the encoded message of a call, or `None` if it is of another kind.
pub fn unwrap_call(mut call: Bytes, kind: u32) -> Option<Bytes> {
    let mut rest = &call[..];
    let (key, len) = (decode_key(&mut rest).ok()?, decode_varint(&mut rest).ok()?);
    if key != (kind, WireType::LengthDelimited) || len > rest.len() as u64 {
        return None;
    }
    call.advance(call.len() - rest.len());
    call.truncate(len as usize);
    Some(call)
}
