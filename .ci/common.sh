# shellcheck shell=bash
# Shared by .ci/run and .ci/long: build settings, background jobs and downloads.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# shellcheck disable=SC2034 # for the scripts that source this one
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")

work=$(mktemp -d)
clean_up() {
    for job in $(jobs -p); do kill -- "-$job" 2>/dev/null || true; done
    wait
    chmod -R u+w "$work" && rm -rf "$work"
}
trap clean_up EXIT
trap 'exit 130' INT TERM

# One optimised test build serves all steps. A test that cannot run fails instead of skipping.
export CARGO_INCREMENTAL=0 CARGO_PROFILE_TEST_OPT_LEVEL=1 CARGO_PROFILE_TEST_CODEGEN_UNITS=1 CARGO_PROFILE_DEV_DEBUG=false
export FLOTILLA_NO_SKIP=1 DOWNLOADS=${DOWNLOADS:-$work/downloads}

fail() {
    echo "FAILED: $*" >&2
    exit 1
}

# in_background NAME COMMAND...: starts a job. `finished NAME` waits for it and prints its output.
declare -A background
in_background() {
    # In a process group of its own, so that its children end with it.
    set -m
    (set +m && "${@:2}") >"$work/$1.out" 2>&1 </dev/null &
    set +m
    background[$1]=$!
}
finished() {
    local status=0
    wait "${background[$1]}" || status=$?
    cat "$work/$1.out"
    [ "$status" = 0 ] || fail "$1"
}

# download NAME...: see .ci/downloads. Fetches each name once.
download() {
    local name
    for name; do
        [ -e "$DOWNLOADS/$name.done" ] || .ci/downloads "$DOWNLOADS" "$name" || fail "downloading $name"
        touch "$DOWNLOADS/$name.done"
    done
}

# The first shell block under "## Test it" in README.md: CI runs what we tell people to run.
readme_test_command() {
    awk '/^## / { here = ($0 == "## Test it") }
         here && /^```/ { if (inside) exit; inside = 1; next }
         here && inside { print; found = 1 }
         END { exit !found }' README.md || fail "README.md has no test command under '## Test it'"
}

# some_tests TARGET FILTER [ARGUMENT...]: runs the matching tests of a test program, and fails if none matches.
some_tests() {
    local log
    log=$(mktemp -p "$work")
    cargo test --quiet --workspace --test "$1" -- "${@:2}" 2>&1 | tee "$log"
    grep -qE '^test result: ok\. [1-9]' "$log" || fail "no test of $1 matches $2"
}
