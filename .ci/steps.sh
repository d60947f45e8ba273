# shellcheck shell=bash
# Functions and settings that .ci/run and .ci/long share. They source it at the top of the checkout.

export CARGO_TERM_COLOR=never
# Nothing is compiled twice here, so incremental files would only cost time.
export CARGO_INCREMENTAL=0

scratch=$(mktemp -d)
beside_pid=
trap '[ -z "$beside_pid" ] || kill -- "-$beside_pid" || true; rm -rf "$scratch"' EXIT

# step NAME COMMAND...: runs a command and prints its duration.
step() {
    local name=$1 begin=$SECONDS
    shift
    printf '\n=== %s\n' "$name"
    "$@"
    printf -- '--- %s: %s s\n' "$name" $((SECONDS - begin))
}

# beside NAME COMMAND...: runs a step in the background, until `join` prints its output.
beside() {
    # The step gets its own process group, which the trap above ends.
    set -m
    step "$@" < /dev/null > "$scratch/output" 2>&1 &
    beside_pid=$!
    set +m
}

# Waits for the step that runs in the background, and fails if it failed.
join() {
    local result=0
    wait "$beside_pid" || result=$?
    beside_pid=
    cat "$scratch/output"
    return "$result"
}

# Some tests need root, and only root can install Debian's packages. For root, a skip is a failure.
if [ "$(id -u)" = 0 ]; then
    export TINYKV_TEST_NO_SKIPS=1
fi

# skip WHAT WHY: the same as `tinykv_cluster::skip`.
skip() {
    echo "SKIPPED: $1: $2"
    [ -z "${TINYKV_TEST_NO_SKIPS:-}" ]
}

# Names the tools that .ci/install has installed to the tests.
use_tools() {
    local tools=$PWD/target/tools
    export PATH=$tools/bin:$PATH
    export TINYKV_TEST_PYTHON=$tools/python/bin/python
    export TINYKV_TEST_JUICEFS=$tools/python/bin/juicefs
    export TINYKV_TEST_NODE_MODULES=$tools/node/node_modules
    export TINYKV_TEST_REDIS_RUST=$tools/rust/debug/redis-rust
    if [ -x "$tools/conda/bin/minio" ]; then
        export TINYKV_TEST_MINIO=$tools/conda/bin/minio
    fi
    if command -v chromium > /dev/null; then
        TINYKV_TEST_CHROMIUM=$(command -v chromium)
        export TINYKV_TEST_CHROMIUM
    fi
}

# passed [SKIPPED]: prints the last line of a run.
passed() {
    local skips=${1:+skipped: $1}
    : "${skips:=nothing was skipped}"
    [ -n "${TINYKV_TEST_NO_SKIPS:-}" ] || skips="without root, see the lines that begin with SKIPPED"
    printf '\nall of it passed in %s s; %s\n' "$SECONDS" "$skips"
}
