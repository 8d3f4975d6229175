# Shared by the scripts that run clusters on this machine: sourced, never run.
#
# The caller first sets `script` to its name. This file provides paths, argument errors and a work
# folder for one experiment. On any exit, the folder's clusters are stopped and it is removed.
# shellcheck shell=bash

# shellcheck source-path=SCRIPTDIR source=usage.sh
source "$(dirname "${BASH_SOURCE[0]}")/usage.sh"

root="$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)"
target="${CARGO_TARGET_DIR:-$root/target}"
bin="$target/release"

refuse() {
    echo "${script:?}: $*" >&2
    exit 2
}

# Makes a path absolute, even if it does not exist.
absolute() {
    if [[ "$1" == /* ]]; then
        echo "$1"
    else
        echo "$PWD/$1"
    fi
}

build() {
    (cd "$root" && cargo build --release --locked --workspace --bins)
}

# build_commit COMMIT [faults]: sets $programs to a folder with the binaries of a commit, with the
# deliberate faults if asked for. Each is built only once, and kept in $target/commits. Call `build`
# and `begin_work` first.
build_commit() {
    local hash features="${2:-}" from="$bin"
    hash="$(git -C "$root" rev-parse "$1^{commit}")"
    programs="$target/commits/$hash${features:+-$features}"
    [[ ! -d "$programs" ]] || return 0
    if [[ -n "$features" || "$hash" != "$(git -C "$root" rev-parse HEAD)" ||
        -n "$(git -C "$root" status --porcelain)" ]]; then
        # Not in $work: the disk under test may be small, or forbid running build scripts.
        tree="$target/commits/tree-$$"
        from="$tree/target/release"
        mkdir -p "$from"
        git -C "$root" archive "$hash" | tar -x -C "$tree"
        # Reuse this tree's built dependencies, but nothing of its own packages.
        cp -a "$bin/build" "$from"
        rm -rf "$from"/build/{millrace*,loadgen,lab}
        (cd "$tree" && CARGO_TARGET_DIR="$tree/target" cargo build --release --locked \
            --workspace --bins ${features:+--features "millrace/$features"})
    fi
    mkdir -p "$programs.$$"
    cp "$from/millrace" "$from/loadgen" "$programs.$$"
    mv -T "$programs.$$" "$programs"
    [[ -z "$tree" ]] || rm -rf "$tree"
}

tree=''
programs=''
work=''
child=''
# Functions to be called at the end.
at_end=()

# Makes the folder $work in the folder named.
begin_work() {
    [[ -d "$1" ]] || refuse "--dir $1: no such folder; name one on the disk to be used"
    work="$(mktemp -d "$1/demo-data-XXXXXX")"
    trap end_work EXIT
    trap 'exit 130' INT
    trap 'exit 143' TERM
    trap 'exit 129' HUP
}

end_work() {
    local status=$? marker
    trap - EXIT
    # Do not let a signal interrupt the cleanup.
    trap '' INT TERM HUP
    if [[ -n "$child" ]]; then
        kill -TERM "$child" 2>/dev/null || true
        wait "$child" || true
    fi
    local ending
    for ending in "${at_end[@]}"; do
        "$ending"
    done
    for marker in "$work"/*/cluster; do
        [[ -f "$marker" ]] || continue
        "$root/scripts/cluster" down --dir "${marker%/cluster}" || true
    done
    [[ -z "$tree" ]] || rm -rf "$tree"
    rm -rf "$work"
    exit "$status"
}

# Runs a command so that a signal to this script reaches it.
supervise() {
    local status=0
    "$@" &
    child=$!
    wait "$child" || status=$?
    child=''
    return "$status"
}

# The flags that tell the lab where everything is.
place() {
    printf '%s\n' --bin "$bin" --work "$work"
}
