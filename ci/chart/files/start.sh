# shellcheck shell=sh
# Starts the server, which may create a database only at the first start of a cluster that restores no backup.
if is_first_start && [ "$IS_RESTORED" = false ]; then
    export SIERRA_STORAGE__ALLOW_CREATE=true
fi
exec sierradb serve
