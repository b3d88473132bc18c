# From the root of the repository: docker build --file server/packaging/docker/Dockerfile --tag quorate .

FROM rust:1.100-trixie AS build
WORKDIR /quorate
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/quorate/target \
    cargo build --locked --profile dist --package quorate-server --package quorate-cli \
    && install --strip --target-directory /usr/local/bin target/dist/quorate-server target/dist/quorate-cli \
    && server/packaging/third-party-licenses >THIRD-PARTY-LICENSES

FROM debian:trixie-slim AS runtime
# Health checks written for the official `zookeeper` image use these tools. The GSSAPI library is
# loaded only if Kerberos is configured.
RUN apt-get update \
    && apt-get install --yes --no-install-recommends libgssapi-krb5-2 netcat-openbsd wget \
    && rm --recursive /var/lib/apt/lists
# The user and directories match the official `zookeeper` image, so its volumes can be reused.
RUN groupadd --gid 1000 zookeeper \
    && useradd --uid 1000 --gid zookeeper --no-create-home --home-dir /data zookeeper \
    && install --directory --owner zookeeper --group zookeeper /conf /data /datalog
COPY --from=build /usr/local/bin/quorate-server /usr/local/bin/quorate-cli /usr/local/bin/
COPY --from=build /quorate/LICENSE /quorate/THIRD-PARTY-LICENSES /usr/share/doc/quorate/
COPY server/packaging/docker/zkServer.sh /usr/local/bin/
COPY server/packaging/docker/docker-entrypoint.sh /
# Commands for the official image also call the scripts as bin/NAME, from the working directory.
RUN ln --symbolic quorate-cli /usr/local/bin/zkCli.sh \
    && ln --symbolic /usr/local/bin/zkCli.sh /usr/local/bin/zkServer.sh /bin/
# zkServer.sh starts as root, takes over the volumes, and runs the server as ZOO_USER.
ENV ZOO_USER=zookeeper \
    ZOO_CONF_DIR=/conf \
    ZOO_DATA_DIR=/data \
    ZOO_DATA_LOG_DIR=/datalog \
    ZOO_TICK_TIME=2000 \
    ZOO_INIT_LIMIT=5 \
    ZOO_SYNC_LIMIT=2 \
    ZOO_AUTOPURGE_PURGEINTERVAL=0 \
    ZOO_AUTOPURGE_SNAPRETAINCOUNT=3 \
    ZOO_MAX_CLIENT_CNXNS=60 \
    ZOO_STANDALONE_ENABLED=true \
    ZOO_ADMINSERVER_ENABLED=true
VOLUME ["/data", "/datalog"]
EXPOSE 2181 2888 3888 8080
HEALTHCHECK --interval=10s --start-period=1m CMD ["zkServer.sh", "status"]
# `docker stop` sends SIGTERM, on which a leader transfers leadership before it exits.
CMD ["zkServer.sh", "start-foreground"]

# `--target nonroot` never runs as root. The ids are numeric, so that Kubernetes can verify runAsNonRoot.
FROM runtime AS nonroot
USER 1000:1000

# The default target.
FROM runtime
