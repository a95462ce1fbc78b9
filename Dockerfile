# The `outbox` command: `docker build --tag outbox .`
FROM rust:1.100-alpine AS build
ARG TARGETARCH
RUN apk add --no-cache musl-dev
COPY . /src
RUN cargo install --path /src/outbox-cli --locked --root "/$TARGETARCH"

# The program contains its C library and the certificates of public authorities.
FROM scratch
ARG TARGETARCH
COPY --from=build /$TARGETARCH/bin/outbox /usr/local/bin/
USER 1000
# Creates a folder that this user can write to, for the temporary files of SQLite.
WORKDIR /tmp
WORKDIR /
ENTRYPOINT ["outbox"]
