#!/usr/bin/env bash
# Writes the licence notices of the libraries in the server, for this machine's architecture: ci/package/notices.sh <file>
set -euo pipefail
out=$(realpath --canonicalize-missing "${1:?usage: notices.sh <file>}")
cd "$(dirname "$0")/../.."

# This does nothing if that version is already there.
tools=${CARGO_TARGET_DIR:-target}/cargo-about
cargo install --quiet --locked --features cli --root "$tools" cargo-about@0.9.3
"$tools/bin/cargo-about" generate --locked --fail --manifest-path sierradb/server/Cargo.toml \
    --target "$(rustc --print host-tuple)" --config ci/package/notices.toml --output-file "$out" ci/package/notices.hbs

# The Apache License also requires the NOTICE files, which cargo-about leaves out.
shopt -s nullglob
cargo tree --locked --package sierradb-server --edges normal --prefix none --format '{p}' |
    awk '{ print $1 "-" substr($2, 2) }' | sort --unique | while read -r crate; do
    for notice in "${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"$crate"/NOTICE*; do
        printf '\n%s\nThe notice of %s\n\n' "$(printf '=%.0s' {1..80})" "$crate"
        cat "$notice"
    done
done >>"$out"
