#!/usr/bin/env bash
# Builds the release binary and copies it into the given folder. This is the only build step of the Dockerfile.
set -euo pipefail
out=$(realpath --canonicalize-missing "${1:?usage: build.sh <folder>}")
cd "$(dirname "$0")/../.."

cargo ci dist
mkdir -p "$out"
install -m 755 "${CARGO_TARGET_DIR:-target}/dist/sierradb" "$out/sierradb"
strip "$out/sierradb"
"$out/sierradb" --version
