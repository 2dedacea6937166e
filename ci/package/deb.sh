#!/usr/bin/env bash
# Builds a Debian package of the server and its systemd units: ci/package/deb.sh [binary [notices]]
# The script builds the binary and the licence notices of its libraries, unless they are given.
set -euo pipefail
umask 022
if [ $# -gt 0 ]; then binary=$(realpath --canonicalize-existing "$1"); fi
if [ $# -gt 1 ]; then notices=$(realpath --canonicalize-existing "$2"); fi
cd "$(dirname "$0")/../.."

work=${CARGO_TARGET_DIR:-target}/deb
rm -rf "$work/root"
mkdir -p "$work/root"/{DEBIAN,usr/bin,usr/lib/systemd/system,etc/sierradb,usr/share/doc/sierradb,usr/share/bash-completion/completions}
if [ $# = 0 ]; then ci/docker/build.sh "$work"; binary=$work/sierradb; fi
if [ $# = 1 ]; then ci/package/notices.sh "$work/THIRD-PARTY-NOTICES"; fi

root=$work/root
install -m 755 "$binary" "$root/usr/bin/sierradb"
install -m 644 ci/package/sierradb.service ci/package/sierradb-backup.service "$root/usr/lib/systemd/system/"
install -m 640 ci/package/sierra.toml "$root/etc/sierradb/"
install -m 600 ci/package/backup.env "$root/etc/sierradb/"
install -m 644 ci/package/alerts.yml ci/package/dashboard.json "$root/usr/share/doc/sierradb/"
install -m 644 LICENSE "$root/usr/share/doc/sierradb/copyright"
install -m 644 "${notices:-$work/THIRD-PARTY-NOTICES}" "$root/usr/share/doc/sierradb/THIRD-PARTY-NOTICES"
"$binary" completions bash > "$root/usr/share/bash-completion/completions/sierradb"
printf '/etc/sierradb/%s\n' sierra.toml backup.env > "$root/DEBIAN/conffiles"

version=$("$binary" --version | cut -d ' ' -f 2)
glibc=$(ci/package/glibc.sh "$binary")
architecture=$(dpkg --print-architecture)
cat > "$root/DEBIAN/control" <<CONTROL
Package: sierradb
Version: $version
Architecture: $architecture
Maintainer: The SierraDB authors <root@localhost>
Depends: libc6 (>= $glibc), adduser, init-system-helpers, procps
Recommends: ca-certificates
Section: database
Priority: optional
Installed-Size: $(du --summarize --block-size 1K "$root/usr" | cut -f 1)
Description: event store that speaks the Redis protocol
 Stores events durably and in order in streams, and delivers them to
 subscribers. Any Redis client can use it.
CONTROL
install -m 755 ci/package/postinst ci/package/prerm ci/package/postrm "$root/DEBIAN/"
dpkg-deb --root-owner-group --build "$root" "$work/sierradb_${version}_$architecture.deb"
