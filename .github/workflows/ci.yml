name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    # scripts/setup installs Debian's packages. The tests need io_uring, mounts and network namespaces.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init --ulimit memlock=-1
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      - run: .ci/run
