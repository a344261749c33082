# shellcheck shell=bash
# Shared by .ci/run and .ci/long: build settings, background jobs and downloads.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# Downloads and built dependencies outlive a checkout. It is safe to delete this directory between runs.
cache=${XDG_CACHE_HOME:-$HOME/.cache}/flotilla-ci
mkdir -p "$cache"
# Each run touches the directories that it uses. The others belong to older toolchains or downloads.
find "$cache" -mindepth 1 -maxdepth 1 -mtime +30 -exec rm -rf {} +

# Prints a short hash of standard input.
digest() { sha256sum | cut -c1-12; }

work=$(mktemp -d)
clean_up() {
    for job in $(jobs -p); do kill -- "-$job" 2>/dev/null || true; done
    wait
    chmod -R u+w "$work" && rm -rf "$work"
}
trap clean_up EXIT
trap 'exit 130' INT TERM

# A test that cannot run fails instead of skipping.
export FLOTILLA_NO_SKIP=1
# The variable CARGO_INCREMENTAL overrides all profiles, and would change the release build's code.
if [ -n "${CARGO_PROFILE_DEV_INCREMENTAL:-}" ]; then unset CARGO_INCREMENTAL; else export CARGO_INCREMENTAL=0; fi
export DOWNLOADS=${DOWNLOADS:-$cache/downloads-$({
    cat .ci/downloads tests/interop/{consul/node,etcd-3.?}/*.* && grep '^rust-version' Cargo.toml && python3 --version
} | digest)}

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
    [ -n "${background[$1]}" ] || return 0
    wait "${background[$1]}" || status=$?
    background[$1]=''
    cat "$work/$1.out"
    [ "$status" = 0 ] || fail "$1"
}

# download NAME...: see .ci/downloads. Fetches each name once, but always checks the system's packages, which are not in the cache.
download() {
    local name
    mkdir -p "$DOWNLOADS" && touch "$DOWNLOADS"
    for name; do
        (
            # Another run may be fetching the same name.
            flock 9
            [ -e "$DOWNLOADS/$name.done" ] || .ci/downloads "$DOWNLOADS" "$name" 9>&- || fail "downloading $name"
            [ "$name" = system ] || [ "$name" = portable ] || touch "$DOWNLOADS/$name.done"
        ) 9>"$DOWNLOADS/$name.lock"
    done
}

# readme_command HEADING: the first code block under this heading of README.md. CI runs what we tell people to run.
readme_command() {
    awk -v heading="## $1" '/^## / { here = ($0 == heading) }
         here && /^```/ { if (inside) exit; inside = 1; next }
         here && inside { sub(/ +#.*/, ""); print; found = 1 }
         END { exit !found }' README.md || fail "README.md has no command under '## $1'"
}

# some_tests TARGET FILTER [ARGUMENT...]: runs the matching tests of a test program, and fails if none matches.
some_tests() {
    local log
    log=$(mktemp -p "$work")
    cargo test --quiet --profile "$FLOTILLA_PROFILE" --workspace --test "$1" -- "${@:2}" 2>&1 | tee "$log"
    grep -qE '^test result: ok\. [1-9]' "$log" || fail "no test of $1 matches $2"
}

# package_tests PATTERN: runs the test programs of the packages whose folders match, also after one has failed. `cargo test -p` would
# build them again, with other features. The variables are those of .cargo/config.toml.
package_tests() {
    local dir program count=0 failed=()
    cargo test --quiet --profile "$FLOTILLA_PROFILE" --workspace --no-run --message-format json | python3 -c '
import json, os, re, sys
for unit in map(json.loads, sys.stdin):
    if unit.get("executable") and unit["profile"]["test"]:
        folder = os.path.relpath(os.path.dirname(unit["manifest_path"]))
        if re.fullmatch(sys.argv[1], folder):
            print(folder, unit["executable"])' "$1" | sort >"$work/programs"
    while read -r dir program; do
        echo "$dir: $(basename "$program")"
        (cd "$dir" && RUST_TEST_THREADS=6 PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-1} "$program" --quiet </dev/null) || failed+=("$dir")
        count=$((count + 1))
    done <"$work/programs"
    [ "$count" -gt 0 ] || fail "no package matches $1"
    [ "${#failed[@]}" = 0 ] || fail "tests of ${failed[*]}"
}

# with_each_light_feature COMMAND...: appends cargo's arguments for each documented feature alone. The workspace has them together.
with_each_light_feature() {
    local feature
    "$@" -p raft-log --features sim
    "$@" -p multiraft --no-default-features --all-targets
    "$@" -p flotilla-client
    "$@" -p flotilla-db --all-targets
    for feature in lean json postcard stream sharding sql; do "$@" -p flotilla-db --features "$feature"; done
}

# with_each_feature COMMAND...: adds those that compile the network and the servers again, which is too slow for .ci/run.
with_each_feature() {
    with_each_light_feature "$@"
    "$@" -p flotilla-db --features cluster
    "$@" -p flotilla-db --features serve
    "$@" -p flotilla --no-default-features
}
