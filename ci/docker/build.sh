#!/usr/bin/env bash
# Puts the release binary and the licence notices of its libraries into the given folder.
# This is the only build step of the Dockerfile.
set -euo pipefail
out=$(realpath --canonicalize-missing "${1:?usage: build.sh <folder>}")
cd "$(dirname "$0")/../.."

mkdir -p "$out"
ci/package/notices.sh "$out/THIRD-PARTY-NOTICES"
cargo ci dist
install -m 755 "${CARGO_TARGET_DIR:-target}/dist/sierradb" "$out/sierradb"
strip "$out/sierradb"
"$out/sierradb" --version
