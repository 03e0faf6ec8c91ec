# The zwerm image. Build it with BuildKit from the repository root:
#   docker build -f deploy/Dockerfile -t zwerm:0.7.0 .
# For a multi-platform image:
#   docker buildx build -f deploy/Dockerfile --platform linux/amd64,linux/arm64 -t REGISTRY/zwerm:0.7.0 --push .
# The runtime image's C library must be at least as new as that of the build stage.

# The compiler runs natively on the build platform, and cross-compiles if the target differs.
FROM --platform=$BUILDPLATFORM rust:1.100-bookworm AS build
ARG BUILDARCH
ARG TARGETARCH
# Map the target architecture to its names in Rust and in the GCC package.
RUN case "$TARGETARCH" in \
        amd64) echo x86_64 x86-64 ;; \
        arm64) echo aarch64 aarch64 ;; \
        *) echo "unsupported architecture $TARGETARCH: expected amd64 or arm64" >&2; exit 1 ;; \
    esac >/processor
RUN [ "$TARGETARCH" = "$BUILDARCH" ] || { read -r rust gcc </processor \
    && apt-get update \
    && apt-get install -y --no-install-recommends "gcc-$gcc-linux-gnu" "libc6-dev-$TARGETARCH-cross" \
    && rustup target add "$rust-unknown-linux-gnu"; }
ENV CARGO_TARGET_X86_64_UNKNOWN_LINUX_GNU_LINKER=x86_64-linux-gnu-gcc \
    CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc
WORKDIR /src
COPY . .
# Cargo's own lock is outside the registry's directory, so the builds for several platforms must take turns.
RUN --mount=type=cache,target=/usr/local/cargo/registry,sharing=locked \
    --mount=type=cache,target=/src/target \
    read -r rust gcc </processor \
    && cargo build --release --locked --package zwerm --bin zwerm --target "$rust-unknown-linux-gnu" \
    && install -D "target/$rust-unknown-linux-gnu/release/zwerm" /out/zwerm \
    && install -d /out/data

# The runtime image has the C library, but no shell or package manager.
FROM gcr.io/distroless/cc-debian13
COPY --from=build /out/zwerm /usr/local/bin/zwerm
COPY --from=build --chown=10001:10001 /out/data /data
COPY LICENSE /usr/share/doc/zwerm/LICENSE
# A numeric user lets Kubernetes verify runAsNonRoot. zwerm writes only to /data.
USER 10001:10001
WORKDIR /data
VOLUME /data
ENV ZWERM_NODE__DATA_DIR=/data
# mqtt, mqtts, ws, wss, http (health, metrics, API), cluster
EXPOSE 1883 8883 8083 8084 8080 7100
# zwerm runs as PID 1, so it receives SIGTERM directly.
ENTRYPOINT ["/usr/local/bin/zwerm"]
CMD ["serve"]
