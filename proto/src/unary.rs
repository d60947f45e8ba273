//! Unary calls that share one copy of tonic's code.
//!
//! tonic's client and server are generic over the messages of a call, so its framing, compression
//! and status handling are compiled again for each of about a hundred methods, in every crate that
//! calls or serves one. The generated code calls [`call`] and [`serve`] instead. They pass tonic a
//! boxed message to encode and receive undecoded bytes from it, so only the encoding and decoding
//! of the message itself is compiled per method. Neither direction adds a copy.
//!
//! A store holds thousands of waiting calls for its watchers, so the server frees the state that
//! receives a request before it runs the method.

use std::convert::Infallible;

use bytes::{Buf, BufMut, Bytes};
use prost::Message;
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::codec::{DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::tokio_stream::{Once, once};
use tonic::codegen::{BoxFuture, StdError, http};
use tonic::server::{StreamingService, UnaryService};
use tonic::{GrpcMethod, Request, Response, Status, Streaming, client, server};

use crate::footprint::{self, Budget, Busy, Charge, Footprint, UNMEASURED_BYTES_MAX};
use crate::shape::{Shape, Shaped};

/// A message to send, of any type.
pub(crate) type Outgoing = Box<dyn Encode>;

/// The part of [`Message`] that sending needs, as a trait object.
pub(crate) trait Encode: Send + Sync {
    fn encode_into(&self, buffer: &mut EncodeBuf<'_>);
}

impl<M: Message> Encode for M {
    fn encode_into(&self, buffer: &mut EncodeBuf<'_>) {
        self.encode(buffer).expect("the buffer grows as needed");
    }
}

/// An encoded message.
pub(crate) struct Encoded(pub(crate) Vec<u8>);

impl Encode for Encoded {
    fn encode_into(&self, buffer: &mut EncodeBuf<'_>) {
        buffer.put_slice(&self.0);
    }
}

/// The codec of all unary calls: it encodes an [`Outgoing`] message, and yields a received message
/// as its bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Codec;

impl tonic::codec::Codec for Codec {
    type Encode = Outgoing;
    type Decode = Bytes;
    type Encoder = Codec;
    type Decoder = Codec;

    fn encoder(&mut self) -> Codec {
        Codec
    }

    fn decoder(&mut self) -> Codec {
        Codec
    }
}

impl Encoder for Codec {
    type Item = Outgoing;
    type Error = Status;

    fn encode(&mut self, message: Outgoing, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.encode_into(buffer);
        Ok(())
    }
}

impl Decoder for Codec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

/// Makes a unary call to the method with the path `/SERVICE/METHOD`.
pub(crate) async fn call<T, M, A>(
    client: &mut client::Grpc<T>,
    request: Request<M>,
    path: &'static str,
) -> Result<Response<A>, Status>
where
    T: GrpcService<Body>,
    T::ResponseBody: Send + 'static,
    <T::ResponseBody as tonic::codegen::Body>::Error: Into<StdError>,
    M: Message + 'static,
    A: Message + Default,
{
    let response = call_erased(client, request.map(outgoing), path).await?;
    let (metadata, bytes, extensions) = response.into_parts();
    Ok(Response::from_parts(metadata, decode(bytes)?, extensions))
}

async fn call_erased<T>(
    client: &mut client::Grpc<T>,
    mut request: Request<Outgoing>,
    path: &'static str,
) -> Result<Response<Bytes>, Status>
where
    T: GrpcService<Body>,
    T::ResponseBody: Send + 'static,
    <T::ResponseBody as tonic::codegen::Body>::Error: Into<StdError>,
{
    let not_ready =
        |error: T::Error| Status::unknown(format!("Service was not ready: {}", error.into()));
    client.ready().await.map_err(not_ready)?;
    let (service, method) = path[1..].split_once('/').expect("a path has two parts");
    request
        .extensions_mut()
        .insert(GrpcMethod::new(service, method));
    client
        .unary(request, http::uri::PathAndQuery::from_static(path), Codec)
        .await
}

/// Returns tonic's server with the settings of a generated one. Those share their fields, but no trait.
macro_rules! configured_server {
    ($it:ident) => {
        tonic::server::Grpc::new(crate::unary::Codec)
            .apply_compression_config(
                $it.accept_compression_encodings,
                $it.send_compression_encodings,
            )
            .apply_max_message_size_config(
                $it.max_decoding_message_size,
                $it.max_encoding_message_size,
            )
    };
}
pub(crate) use configured_server;

/// Serves a unary call with `method`.
pub(crate) fn serve<S, M, B>(
    server: server::Grpc<Codec>,
    mut method: S,
    request: http::Request<B>,
) -> BoxFuture<http::Response<Body>, Infallible>
where
    S: UnaryService<M, Response: Message + 'static, Future: Send + 'static> + Send + 'static,
    M: Message + Default + Shaped,
    B: tonic::codegen::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<StdError>,
{
    let method = move |request: Request<Bytes>| -> Result<ResponseFuture, Status> {
        let (metadata, extensions, bytes) = request.into_parts();
        let answer = method.call(Request::from_parts(metadata, extensions, decode(bytes)?));
        Ok(Box::pin(async { Ok(answer.await?.map(outgoing)) }))
    };
    let method = Method {
        handler: Some(Box::new(method)),
        shape: M::SHAPE,
    };
    serve_erased(server, method, request.map(Body::new))
}

/// The future of a method's response.
type ResponseFuture = BoxFuture<Response<Outgoing>, Status>;

/// Starts a method of any service. It fails at once if the request cannot be decoded.
type MethodHandler = Box<dyn FnOnce(Request<Bytes>) -> Result<ResponseFuture, Status> + Send>;

/// Serves one unary call as two streams of one message, which is the same on the wire.
struct Method {
    handler: Option<MethodHandler>,
    /// The shape of the request.
    shape: &'static Shape,
}

impl StreamingService<Bytes> for Method {
    type Response = Outgoing;
    type ResponseStream = Once<Result<Outgoing, Status>>;
    type Future = BoxFuture<Response<Self::ResponseStream>, Status>;

    fn call(&mut self, request: Request<Streaming<Bytes>>) -> Self::Future {
        let handler = self.handler.take();
        let handler = handler.expect("tonic makes one call for a request");
        let starting = Box::pin(start(handler, self.shape, request));
        Box::pin(async {
            let answer = starting.await?;
            Ok(answer.await?.map(|message| once(Ok(message))))
        })
    }
}

/// Receives a request, and starts its method once there is memory to decode it.
async fn start(
    handler: MethodHandler,
    shape: &Shape,
    request: Request<Streaming<Bytes>>,
) -> Result<ResponseFuture, Status> {
    let request = receive(request).await?;
    let message = request.get_ref();
    if message.len() <= UNMEASURED_BYTES_MAX {
        return handler(request);
    }
    let decoded_bytes = footprint::measure(shape, message)?;
    let Some(Budget(reserve)) = request.extensions().get() else {
        return handler(request);
    };
    let encoding = request.metadata().get("grpc-encoding");
    let is_compressed = encoding.is_some_and(|it| it != "identity");
    let granted = reserve(Footprint {
        decompressed_bytes: if is_compressed { message.len() } else { 0 },
        decoded_bytes,
    });
    match granted.await {
        Ok(charge) => Ok(Box::pin(hold(charge, handler(request)?))),
        Err(Busy::Status) => Err(Busy::status()),
        Err(Busy::Response(refusal)) => {
            let response = Response::new(Box::new(Encoded(refusal.into())) as Outgoing);
            Ok(Box::pin(std::future::ready(Ok(response))))
        }
    }
}

/// Keeps a request's memory charged until it is answered.
async fn hold(_charge: Charge, answer: ResponseFuture) -> Result<Response<Outgoing>, Status> {
    answer.await
}

/// Reads a request to its end, and returns it with its first message.
async fn receive(mut request: Request<Streaming<Bytes>>) -> Result<Request<Bytes>, Status> {
    let Some(bytes) = request.get_mut().message().await? else {
        return Err(Status::internal("the request has no message"));
    };
    // gRPC defines no trailers for requests.
    request.get_mut().trailers().await?;
    Ok(request.map(|_| bytes))
}

/// Returns a boxed future, because an `async fn` is compiled in each crate that awaits it.
fn serve_erased(
    mut server: server::Grpc<Codec>,
    method: Method,
    request: http::Request<Body>,
) -> BoxFuture<http::Response<Body>, Infallible> {
    Box::pin(async move { Ok(server.streaming(method, request).await) })
}

fn outgoing(message: impl Message + 'static) -> Outgoing {
    Box::new(message)
}

/// Decodes a message. A malformed one is `INTERNAL`, as gRPC specifies.
fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, Status> {
    M::decode(bytes).map_err(|error| Status::internal(error.to_string()))
}
