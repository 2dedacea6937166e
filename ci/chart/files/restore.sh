# shellcheck shell=sh
# Restores the backup into the data directory of pod 0, if this is the first start of a new cluster.
# The arguments are those of `sierradb restore`, without the directory.
set -eu

# An interrupted restore starts over.
partial=$DATA_DIR.restoring
rm -rf "$partial"

is_cluster_running() {
    echo "looking for a running cluster; for a new cluster, this connection fails"
    sierradb ping --alive --timeout 20 --server "$NODES" ${CA_FILE:+--cacert "$CA_FILE"}
}

if [ "$POD_INDEX" != 0 ]; then
    echo "not restoring: only pod 0 does, and the other pods join it"
elif [ -e "$DATA_DIR" ]; then
    echo "not restoring: the volume already has a data directory"
elif is_cluster_running; then
    echo "not restoring: the cluster is running, so this pod copies the events from the other pods"
else
    echo "no server answers at $NODES, so this is a new cluster"
    sierradb restore "$@" "$partial"
    mv "$partial" "$DATA_DIR"
    sync "${DATA_DIR%/*}"
    echo "restored; the chart sets auth.password to the password in the cluster's Secret"
fi
