#!/usr/bin/env bash
# Prints the oldest version of glibc that can load a binary: ci/package/glibc.sh <binary>
# Fails if the binary needs any library besides glibc and libgcc, because our packages neither contain nor name one.
set -euo pipefail
binary=${1:?usage: glibc.sh <binary>}
needs=$(LC_ALL=C readelf --dynamic --version-info "$binary")

sed --quiet 's/.*(NEEDED).*\[\(.*\)\]/\1/p' <<<"$needs" | while read -r library; do
    case $library in
    libc.so.6 | libm.so.6 | libdl.so.2 | libpthread.so.0 | librt.so.1 | ld-linux-*.so.* | libgcc_s.so.1) ;;
    *)
        echo "$binary needs $library, which users may not have; link that library statically" >&2
        exit 1
        ;;
    esac
done

version=$(sed --quiet 's/.*Name: GLIBC_\([0-9]*\.[0-9]*\).*/\1/p' <<<"$needs" | sort --version-sort | tail --lines 1)
echo "${version:?$binary is not linked against glibc; build it for a target that ends in linux-gnu}"
