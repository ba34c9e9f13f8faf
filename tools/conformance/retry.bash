# shellcheck shell=bash
# Repeats a command until it succeeds. After 120 attempts, shows the logs in the home directory.
retry() {
    for _ in {1..120}; do
        if "$@" >/dev/null 2>&1; then return; fi
        sleep 1
    done
    tail ~/*.log
    "$@"
}
