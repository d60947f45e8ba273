# All three programs in one image. Build it from the top of the repository:
#   docker build -f deploy/Dockerfile -t tinykv .
# Cargo and the C compiler of the image build everything: no protoc, no cmake.
FROM rust:1.100-slim-bookworm AS build
WORKDIR /src
COPY . .
# What --version prints; the .git folder is not needed.
ARG TINYKV_COMMIT=unknown
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/src/target \
    TINYKV_COMMIT=$TINYKV_COMMIT cargo build --release --locked \
      -p tinykv-ctl -p tinykv-placement -p tinykv-store \
 && mkdir /out \
 && cp target/release/tinykv-ctl target/release/tinykv-placement target/release/tinykv-store /out/

FROM debian:bookworm-slim
# Backups to S3 and Google Cloud Storage need the public authorities. The Helm chart reads a store's
# zone with curl.
RUN apt-get update \
 && apt-get install --yes --no-install-recommends ca-certificates curl \
 && rm -rf /var/lib/apt/lists/* \
 && useradd --system --uid 10001 --no-create-home tinykv \
 && install -d -o tinykv -g tinykv /data
COPY --from=build /out/ /usr/local/bin/
USER tinykv
VOLUME /data
# Placement 2379, store 20160, each gRPC and HTTP; RESP 6380.
EXPOSE 2379 20160 6380
CMD ["tinykv-ctl", "--help"]
