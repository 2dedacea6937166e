#!/bin/sh
# Runs sierradb as its own user. Docker creates the folder of `-v ./data:/app/data` as root, so change its owner first.
set -eu
# A published port does not reach the container's loopback address.
export SIERRADB_DEFAULT_CLIENT_ADDRESS="${SIERRADB_DEFAULT_CLIENT_ADDRESS:-0.0.0.0:9090}"
dir=${SIERRA_DIR:-/app/data}
# The default command of images before 0.8.0 used /app/data whatever the settings said. Keep using a database that is
# there instead of creating an empty one. The server warns if that overrides a setting.
if [ "$*" = serve ] && [ -d /app/data/buckets ]; then
    if [ -d "$dir/buckets" ] && [ "$(cd "$dir" && pwd -P)" != "$(cd /app/data && pwd -P)" ]; then
        echo "error: both /app/data and SIERRA_DIR hold a database; choose one with --dir" >&2
        exit 1
    fi
    dir=/app/data
    set -- serve --dir "$dir"
fi
if [ "$(id -u)" = 0 ]; then
    previous=
    for argument; do
        case $previous in --dir | -d) dir=$argument ;; esac
        case $argument in --dir=*) dir=${argument#--dir=} ;; esac
        previous=$argument
    done
    mkdir -p "$dir"
    # A link in the folder may lead to any file, so it is never followed. The folder itself may be a link.
    find "$dir/" ! -user sierradb -exec chown -h sierradb:sierradb {} +
    exec setpriv --reuid=sierradb --regid=sierradb --init-groups --inh-caps=-all sierradb "$@"
fi
exec sierradb "$@"
