# syntax=docker/dockerfile:1
# docker build --file ci/docker/Dockerfile --tag sierradb .
FROM rust:1.95-slim-bookworm AS build
WORKDIR /src
COPY . .
RUN ci/docker/build.sh /out

FROM debian:bookworm-slim
RUN useradd --system --uid 10001 --home-dir /app sierradb \
    && install --directory --owner sierradb /app/data
COPY --from=build /out/sierradb /usr/local/bin/sierradb
COPY --chmod=755 ci/docker/entrypoint.sh /usr/local/bin/
WORKDIR /app
VOLUME /app/data
EXPOSE 9090
# The server becomes process 1: it starts no others, and ends in order on SIGTERM.
STOPSIGNAL SIGTERM
# With the user `default` switched off, the check has no login. It then asks /readyz if http.address is set, and
# otherwise checks that the server answers requests.
HEALTHCHECK --interval=10s --timeout=5s --start-period=60s CMD ["sierradb", "ping", "--login-optional"]
ENTRYPOINT ["entrypoint.sh"]
CMD ["--dir", "/app/data", "--client-address", "0.0.0.0:9090"]
