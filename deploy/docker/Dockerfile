# syntax=docker/dockerfile:1
# Build from the repository root:
#   docker build -f deploy/docker/Dockerfile --build-arg KV_COMMIT=$(git rev-parse --short=12 HEAD) -t kv-node .

FROM rust:1.95-slim-bookworm AS build
RUN apt-get update && apt-get install --yes --no-install-recommends make && rm -rf /var/lib/apt/lists/*
WORKDIR /src
COPY . .
# The commit that `kv-node --version` shows. The .git directory is not copied.
ARG KV_COMMIT
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/src/target \
    cargo build --release --locked --package kv-node && \
    mkdir -p /out/data && \
    strip --strip-debug -o /out/kv-node target/release/kv-node

# The C library, CA certificates and an unprivileged user; no shell.
FROM gcr.io/distroless/cc-debian12:nonroot
COPY --from=build /out/kv-node /usr/local/bin/kv-node
COPY --from=build --chown=65532:65532 /out/data /data
# A numeric UID, so that Kubernetes can verify that it is not root.
USER 65532:65532
# Settings for `serve`. You must also set KV_ID, KV_PEERS and, for several nodes, KV_CLUSTER_KEY_FILE.
# KV_ADDR is for other commands, such as `kv-node status`.
# Set KV_DROP_IN=true for programs written for Redis, as compose.yaml and the Helm chart do. It is not set here, because
# it would override configuration files, and change how the queues and cluster clients of existing containers behave.
# The data directory is a subdirectory of the volume, because the volume's root may contain lost+found.
ENV KV_DIR=/data/node \
    KV_LISTEN=7001 \
    KV_PEER_LISTEN=7101 \
    KV_HTTP=9100 \
    KV_ADDR=127.0.0.1:7001
EXPOSE 7001 7101 9100
VOLUME /data
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s CMD ["/usr/local/bin/kv-node", "health"]
ENTRYPOINT ["/usr/local/bin/kv-node"]
CMD ["serve"]
