# shellcheck shell=bash
# Makes `cargo test` print each test's time. Source it.

host="$(rustc --print host-tuple)"
host="${host^^}"
export "CARGO_TARGET_${host//-/_}_RUNNER=$PWD/scripts/lib/timed_test"
unset host
