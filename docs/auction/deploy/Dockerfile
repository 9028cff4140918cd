# The auction house in a small image. `compose.yaml` builds it from the root of the repository.
FROM rust:1-slim-bookworm AS build
WORKDIR /source
COPY . .
RUN cargo build --release --locked --manifest-path docs/auction/Cargo.toml --target-dir target
RUN cargo build --release --locked --package partisan-tokio --bin partisan

FROM debian:bookworm-slim
COPY --from=build /source/target/release/auction /source/target/release/partisan /usr/local/bin/
COPY docs/auction/deploy/auction.toml /etc/auction.toml
RUN install --directory --mode=700 --owner=10001 --group=10001 /run/auction /var/lib/auction
USER 10001:10001
ENV PARTISAN_CONFIG=/etc/auction.toml PARTISAN_CONTROL=/run/auction/control.sock
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s CMD ["partisan", "ctl", "health", "--ready"]
CMD ["auction"]
