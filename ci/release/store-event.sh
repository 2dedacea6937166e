#!/usr/bin/env bash
# Stores an event on a server of 127.0.0.1 and reads it back: ci/release/store-event.sh <port> [<port to read from>]
# It retries for a minute, because the server may still be starting.
set -euo pipefail
port=${1:?usage: store-event.sh <port> [<port to read from>]}
if ! command -v redis-cli >/dev/null; then
    echo "redis-cli is missing; install the package redis-tools" >&2
    exit 1
fi
payload=stored-$RANDOM-$RANDOM

# Repeats a command until a line of its reply matches. redis-cli exits with 0 even if the reply is an error.
expect() {
    local line=$1 reply
    shift
    until reply=$(timeout 10 redis-cli "$@" 2>&1) && grep --quiet --line-regexp "$line" <<<"$reply"; do
        if [ "$SECONDS" -ge 60 ]; then
            echo "redis-cli $* did not reply with '$line' within a minute, but with: $reply" >&2
            exit 1
        fi
        sleep 0.2
    done
}

expect 'stream_version.*' -p "$port" EAPPEND "$payload" Checked PAYLOAD "$payload-payload"
expect "$payload-payload" -p "${2:-$port}" ESCAN "$payload" - + FIELDS 1 payload
