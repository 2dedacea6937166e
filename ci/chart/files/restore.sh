# shellcheck shell=sh
# Restores the backup into the data directory of pod 0, if this is the first start of a new cluster.
# The arguments are those of `sierradb restore`, without the directory.

# An interrupted restore starts over.
partial=$DATA_DIR.restoring
rm -rf "$partial"

if [ "$POD_INDEX" != 0 ]; then
    echo "not restoring: only pod 0 does, and the other pods join it"
elif [ -e "$DATA_DIR" ]; then
    echo "not restoring: the volume already has a data directory"
elif ! is_first_start || is_cluster_running 2>/dev/null; then
    echo "not restoring: the cluster is running, so this pod copies the events from the other pods"
else
    echo "this is the first start of a new cluster"
    sierradb restore "$@" "$partial"
    mv "$partial" "$DATA_DIR"
    sync "${DATA_DIR%/*}"
    echo "restored; the chart sets auth.password to the password in the cluster's Secret"
fi
