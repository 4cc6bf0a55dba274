# syntax=docker/dockerfile:1
# From the root of the source:
#   docker build -f packaging/Dockerfile --build-arg REVISION="$(git rev-parse --short=12 HEAD)" -t seriatim .

FROM rust:1.100-bookworm AS build
WORKDIR /source
COPY . .
ARG REVISION=unknown
# The caches are not part of the image, so the program is copied out of them.
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/source/target \
    SERIATIM_REVISION="$REVISION" cargo build --release --locked --package seriatim-cli \
    && cp target/release/seriatim /usr/bin/seriatim

FROM debian:bookworm-slim
# The base image trusts no certificate authority, and most managed stores have a certificate from a public one.
RUN apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates \
    && rm -rf /var/lib/apt/lists/*
# A numeric ID lets an orchestrator verify that the user is not root.
RUN groupadd --gid 7600 seriatim \
    && useradd --uid 7600 --gid 7600 --no-create-home --home-dir /var/lib/seriatim --shell /usr/sbin/nologin seriatim \
    && install --directory --owner seriatim --group seriatim --mode 0700 /var/lib/seriatim
COPY --from=build /usr/bin/seriatim /usr/bin/seriatim

# A container's loopback is unreachable from outside, so the server listens on all addresses. It then requires tokens
# and TLS, or SERIATIM_TRUST_NETWORK=clients, which gives full access to every client that reaches the port. These
# settings are in a file because variables would override a mounted settings file.
RUN install --directory /etc/seriatim \
    && printf '%s\n' 'data = "/var/lib/seriatim"' 'listen = "0.0.0.0:7600"' >/etc/seriatim/seriatim.toml \
    && printf '%s\n' 'data = "/var/lib/seriatim"' 'listen = "0.0.0.0:7650"' 'admin = "127.0.0.1:7601"' >/etc/seriatim/tables.toml
ENV SERIATIM_CONFIG=/etc/seriatim/seriatim.toml SERIATIM_TABLES_CONFIG=/etc/seriatim/tables.toml

USER 7600:7600
WORKDIR /var/lib/seriatim
VOLUME /var/lib/seriatim
# Clients, metrics (on loopback unless `admin` says otherwise), other members of a cluster, clients of `tables serve`.
EXPOSE 7600 7601 7602 7650

# The server stops within 8 s; a cluster leader transfers leadership first.
STOPSIGNAL SIGTERM
# The server does not answer while it replays its log.
HEALTHCHECK --interval=10s --timeout=3s --start-period=2m --retries=3 CMD ["bash", "-c", \
    "exec 3<>/dev/tcp/127.0.0.1/7601 && printf 'GET /healthz HTTP/1.0\\r\\n\\r\\n' >&3 && grep -q '^HTTP/1.. 200 ' <&3"]

ENTRYPOINT ["/usr/bin/seriatim"]
CMD ["serve"]
