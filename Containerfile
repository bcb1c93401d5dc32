# Images of a replica and of a mount; docs/containers.md says how to run them.
#   podman build --target node --tag bftfs-node .
#   podman build --target mount --tag bftfs-mount .
FROM docker.io/library/rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
RUN cargo build --release --locked -p bftfs-node -p bftfs-mount -p bftfs-certs

FROM docker.io/library/debian:bookworm-slim AS node
# The certificates are for buckets behind TLS, and ssh-keygen signs receipts.
RUN apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates openssh-client \
    && rm -rf /var/lib/apt/lists/*
RUN useradd --system --uid 900 --user-group --home-dir /var/lib/bftfs bftfs \
    && install --directory --owner bftfs --group bftfs --mode 700 /var/lib/bftfs
COPY --from=build /src/target/release/bftfs-node /src/target/release/bftfs-certs /usr/bin/
USER bftfs
VOLUME /var/lib/bftfs
EXPOSE 4800/udp
ENTRYPOINT ["bftfs-node"]
CMD ["run"]

FROM docker.io/library/debian:bookworm-slim AS mount
RUN apt-get update \
    && apt-get install --yes --no-install-recommends fuse3 \
    && rm -rf /var/lib/apt/lists/*
COPY --from=build /src/target/release/bftfs-mount /src/target/release/bftfs-seal /usr/bin/
# Changes that the mount loses are saved there.
VOLUME /var/lib/bftfs-rescue
ENTRYPOINT ["bftfs-mount"]
CMD ["/mnt"]
