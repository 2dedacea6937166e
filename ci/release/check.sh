#!/usr/bin/env bash
# Tries the files of `cargo ci release` as a user would: ci/release/check.sh <folder>
# Each package is installed in a temporary folder without Rust on the PATH, and must store and read an event within a
# minute. The Debian package is only unpacked and the chart is only rendered, so the check needs no root.
set -euo pipefail
files=$(realpath --canonicalize-existing "${1:?usage: check.sh <folder>}")
here=$(realpath "$(dirname "$0")")
work=$(mktemp --directory)
server=
trap '[ -z "$server" ] || kill "$server" 2>/dev/null || true; rm -rf "$work"' EXIT  # the server may have ended

fail() {
    echo "$1" >&2
    exit 1
}

# Keep the user's tools, but not the folders that they share with Rust or another sierradb.
mkdir "$work/bin"
for tool in helm node npm python3 redis-cli; do
    path=$(PATH=$PATH:$here/../../target/ci-tools/bin command -v "$tool") || fail "$tool is missing; put it on the PATH"
    ln --symbolic "$path" "$work/bin/"
done
PATH=$work/bin:/usr/bin:/bin
if rust=$(command -v cargo rustc); then fail "the check needs a machine without Rust in /usr/bin, but found $rust"; fi
unset PYTHONPATH NODE_PATH "${!SIERRA_@}"

serve_and_store() {
    local port
    : >log
    HOME=$PWD SIERRA_MEMORY__LIMIT_BYTES=$((256 << 20)) "$1" --dir data --client-address 127.0.0.1:0 >>log 2>&1 &
    server=$!
    until port=$(grep --only-matching --perl-regexp 'ready to receive connections on 127.0.0.1:\K\d+' log); do
        if ! kill -0 "$server" 2>/dev/null || [ "$SECONDS" -gt 60 ]; then fail "failed to start $1: $(cat log)"; fi
        sleep 0.1
    done
    "$here/store-event.sh" "$port"
    kill "$server"
    wait "$server"
    server=
}

expect_notices() {
    grep --quiet '^  tokio ' "$1/THIRD-PARTY-NOTICES" || fail "$1 lacks the licence notices of the libraries"
}

checksums() {
    [ -f "$files/SHA256SUMS" ] || fail "$files has no SHA256SUMS; pass the folder that \`cargo ci release\` wrote"
    (cd "$files" && sha256sum --check --quiet --strict SHA256SUMS)
}

tarball() {
    tar --extract --file "$files"/sierradb-*-linux-*.tar.gz
    expect_notices ./sierradb-*
    serve_and_store ./sierradb-*/sierradb
}

deb() {
    dpkg-deb --extract "$files"/sierradb_*.deb .
    expect_notices usr/share/doc/sierradb
    serve_and_store usr/bin/sierradb
}

# The later checks use this environment and its server.
python_wheels() {
    python3 -m venv env
    PATH=$PWD/env/bin:$PATH
    pip install --quiet --disable-pip-version-check "$files"/sierradb_server-*.whl "$files"/sierradb-*.whl
    [ -x env/bin/sierradb ] || fail "the wheel did not install the program sierradb"
    expect_notices env/lib/python*/site-packages/sierradb_server-*.dist-info/licenses
    timeout 60 python - <<'PROGRAM'
from dataclasses import dataclass

import sierradb
from sierradb.testing import Server


@dataclass
class Paid:
    amount: int


with Server() as server, sierradb.connect(server.address, events=[Paid]) as store:
    store.append("account-ada", Paid(100))
    assert [event.data for event in store.read("account-ada")] == [Paid(100)]
PROGRAM
}

python_backend() {
    pip install --quiet --disable-pip-version-check "$files"/eventsourcing_sierradb-*.whl
    timeout 60 python - <<'PROGRAM'
from uuid import UUID

from eventsourcing.application import Application
from eventsourcing.domain import Aggregate
from sierradb.testing import Server

with Server() as server:
    env = {"PERSISTENCE_MODULE": "eventsourcing_sierradb", "SIERRADB_URL": f"redis://{server.address}"}
    saved = Aggregate()
    with Application[UUID](env) as writer, Application[UUID](env) as reader:
        writer.save(saved)
        assert reader.repository.get(saved.id) == saved
PROGRAM
}

typescript_package() {
    echo '{}' >package.json
    npm install --loglevel error --no-audit --no-fund "$files"/sierradb-[0-9]*.tgz
    timeout 60 node --input-type module <<'PROGRAM'
import { deepEqual } from "node:assert/strict";
import { connect } from "sierradb";
import { startServer } from "sierradb/testing";

const server = await startServer();
const store = await connect(server.address, { events: ["Paid"] });
await store.append("account-ada", { type: "Paid", data: { amount: 100 } });
const read = [];
for await (const event of store.read("account-ada")) read.push(event.data);
deepEqual(read, [{ amount: 100 }]);
await store.close();
await server.close();
PROGRAM
}

chart() {
    helm template db "$files"/sierradb-chart-*.tgz --set image.repository=example.test/sierradb >rendered
    grep --quiet "image: \"\?example.test/sierradb:$(sierradb --version | cut -d ' ' -f 2)" rendered ||
        fail "the chart does not run the image of this version"
}

for check in checksums tarball deb python_wheels python_backend typescript_package chart; do
    echo "--- $check"
    mkdir "$work/$check"
    cd "$work/$check"
    SECONDS=0
    "$check"
    [ "$SECONDS" -le 60 ] || fail "$check took $SECONDS s, but users should wait at most a minute"
    echo "--- ok, $SECONDS s"
done
