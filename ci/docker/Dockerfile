# syntax=docker/dockerfile:1
# docker build --file ci/docker/Dockerfile --tag sierradb .
FROM rust:1.100-slim-bookworm AS build
RUN rustup component add llvm-tools
WORKDIR /src
COPY . .
RUN ci/docker/build.sh /out

FROM debian:bookworm-slim
# A user that the image does not know, as with `docker run --user 1000`, is in group 0. That group may write the data.
RUN useradd --system --uid 10001 --home-dir /app sierradb \
    && install --directory --owner sierradb --group 0 --mode 775 /app/data
COPY --from=build /out/sierradb /usr/local/bin/sierradb
COPY --from=build /src/LICENSE /out/THIRD-PARTY-NOTICES /usr/share/doc/sierradb/
# Backups to S3 need the public CAs.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --chmod=755 ci/docker/entrypoint.sh /usr/local/bin/
WORKDIR /app
# Unlike SIERRA_ variables, these do not override a configuration file.
ENV SIERRADB_DEFAULT_DIR=/app/data
ENV SIERRADB_DEFAULT_CLIENT_ADDRESS=0.0.0.0:9090
VOLUME /app/data
EXPOSE 9090
# The server runs as PID 1. It starts no child processes, and shuts down gracefully on SIGTERM.
STOPSIGNAL SIGTERM
# If the user `default` is disabled, the health check cannot log in. It then uses /readyz if http.address is set, and
# otherwise only checks that the server replies.
HEALTHCHECK --interval=10s --timeout=5s --start-period=60s CMD ["sierradb", "ping", "--login-optional"]
ENTRYPOINT ["entrypoint.sh"]
CMD ["serve"]
