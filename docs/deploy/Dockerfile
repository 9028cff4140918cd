# The program `partisan` in a small image. From the root of the repository:
#   docker build --tag partisan --file docs/deploy/Dockerfile .
FROM rust:1-slim-bookworm AS build
WORKDIR /source
COPY . .
RUN cargo build --release --locked --package partisan-tokio --bin partisan

FROM debian:bookworm-slim
COPY --from=build /source/target/release/partisan /usr/local/bin/partisan
RUN install --directory --mode=700 --owner=10001 --group=10001 /run/partisan /var/lib/partisan
USER 10001:10001
ENV PARTISAN_LISTEN=0.0.0.0:9000 PARTISAN_CONTROL=/run/partisan/control.sock PARTISAN_REQUIRE_SECRET=true
EXPOSE 9000
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s CMD ["partisan", "ctl", "health", "--ready"]
ENTRYPOINT ["partisan"]
CMD ["node"]
