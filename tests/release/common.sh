# shellcheck shell=bash
# Helpers of the release tests `arm64` and `static`.

# require PROGRAM DESCRIPTION
require() {
    command -v "$1" >/dev/null && return
    echo "cannot run the test: $1 is missing; it needs $2" >&2
    exit 1
}

require_isolation() {
    require ip 'the package iproute2'
    unshare --mount --net --pid --fork true && return
    echo 'cannot run the test: it needs permission to create namespaces; run it as root' >&2
    exit 1
}

# Runs `SCRIPT --isolated DIRECTORY ARG...` with a temporary directory, in private mount, network and
# PID namespaces. Its ports are thus free, and its processes and mounts end with it.
isolated() (
    work=$(mktemp --directory)
    trap 'rm -rf "$work"' EXIT
    unshare --mount --net --pid --kill-child --mount-proc "$1" --isolated "$work" "${@:2}"
)

enter_isolation() {
    (($$ == 1))
    trap 'exit 1' INT TERM
    trap 'echo "FAILED in line $LINENO: $BASH_COMMAND" >&2' ERR
    set -o errtrace
    ip link set lo up
}

# Repeats a command until it succeeds, for up to a minute.
await() {
    local deadline=$((SECONDS + 60))
    until "$@"; do
        ((SECONDS < deadline)) || { echo "timed out waiting for: $*" >&2 && return 1; }
        sleep 0.2
    done
}

# prints TEXT COMMAND...
prints() {
    local output
    output=$("${@:2}") || return
    [[ $output == "$1" ]] || { echo "expected '$1', but got '$output'" >&2 && return 1; }
}

# fails_with PHRASE COMMAND...
fails_with() {
    local output
    if output=$("${@:2}" 2>&1); then
        echo "expected a failure of: ${*:2}" >&2
        return 1
    fi
    echo "$output"
    [[ $output == *"$1"* ]]
}
