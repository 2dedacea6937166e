#!/bin/sh
# Runs sierradb as its own user. Docker creates the folder of `-v ./data:/app/data` as root, so change its owner first.
set -eu
if [ "$(id -u)" = 0 ]; then
    dir=${SIERRA_DIR:-/app/data}
    mkdir -p "$dir"
    # A link in the folder may lead to any file, so it is never followed. The folder itself may be a link.
    find "$dir/" ! -user sierradb -exec chown -h sierradb:sierradb {} +
    exec setpriv --reuid=sierradb --regid=sierradb --init-groups --inh-caps=-all sierradb "$@"
fi
exec sierradb "$@"
