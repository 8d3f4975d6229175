#!/usr/bin/env bash
# Appends 10,000 binary records through a gateway, and reads them back: curl.sh [URL]
set -euo pipefail
shard="${1:-http://127.0.0.1:7080}/v1/shards/0"

# Each value is the bytes ff 00 0a and 12 random ones, in base64.
values="$(head -c 120000 /dev/urandom | base64 -w 16 | sed 's|^|/wAK|')"

# shellcheck disable=SC2001 # it changes every line
answer="$(sed 's/.*/{"value_base64":"&"}/' <<<"$values" |
    curl -sS --fail --data-binary @- "$shard?format=json")"
[[ "$answer" =~ \"first\":([0-9]+) ]]

curl -sS --fail "$shard?from=${BASH_REMATCH[1]}&count=10000" |
    sed 's/.*"value_base64":"\([^"]*\)".*/\1/' | cmp - <(echo "$values")
echo '10000 records are equal'
