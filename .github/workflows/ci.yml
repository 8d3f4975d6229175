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
      image: python:3.15-bookworm
      options: --privileged --init --ulimit memlock=-1
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: dtolnay/rust-toolchain@master
        with: {toolchain: "1.100", components: "clippy, rustfmt"}
      - uses: actions/setup-node@v4
        with: {node-version: 26}
      - uses: actions/setup-java@v4
        with: {distribution: temurin, java-version: 25}
      - uses: stCarolas/setup-maven@v5
        with: {maven-version: 3.10.3}
      - run: .ci/run
