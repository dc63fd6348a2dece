name: Release tier

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  # The tests of containers need the runner's own Docker.
  release:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v4
        with:
          # The old binaries and the old Rust programs come from the commits of the releases.
          fetch-depth: 0
      - run: rustup default 1.100.1
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      # The test of the alerts needs a user namespace, which Ubuntu allows only with this.
      - run: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
      - run: .ci/test release

  # The tests of the tarball and the .deb need root on Debian.
  debian:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    strategy:
      fail-fast: false
      matrix:
        command: [.ci/test deploy test_packages, .ci/install]
    container:
      image: rust:1.100.1-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - run: git config --global --add safe.directory '*'
      - run: ${{ matrix.command }}
