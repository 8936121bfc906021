# This workflow passes actionlint, but it has not run on GitHub yet.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      # .ci/run installs Debian packages as root.
      image: python:3.13-bookworm
      # Some tests create network namespaces and mount small disks.
      options: --privileged --init --shm-size 6g
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # The tests take earlier releases from the history.
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
      - run: git config --global --add safe.directory '*'
      - run: .ci/run
