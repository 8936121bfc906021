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
    timeout-minutes: 60
    container:
      # .ci/run installs Debian packages as root.
      image: python:3.14-bookworm
      # Some tests create network namespaces and mount small disks.
      options: --privileged --init --shm-size 6g
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # The tests take earlier releases from the history.
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - run: git config --global --add safe.directory '*'
      - run: .ci/run
      - uses: actions/upload-artifact@v6
        if: always()
        with:
          name: test-durations
          path: build/reports

  windows:
    # These runners cannot start a Linux node, so this job runs only the steps that need no cluster.
    runs-on: windows-2025
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: python -m pip install ".[data]"
      - run: python "$env:GITHUB_WORKSPACE/tests/windows/steps.py" offline_inline offline_advice
        working-directory: ${{ runner.temp }}

  macos:
    runs-on: macos-15
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: python -m pip install ".[data]"
      - name: Run a client's steps against a local node
        working-directory: ${{ runner.temp }}
        env:
          PEERDISCO: 127.0.0.1:8001
        run: |
          peerdisco --data node --listen 127.0.0.1:9001 --http "$PEERDISCO" &
          trap 'kill $!' EXIT
          curl --retry 30 --retry-connrefused --retry-delay 1 "http://$PEERDISCO/healthz"
          python "$GITHUB_WORKSPACE/tests/windows/steps.py" \
            tutorial jobs maps own_package datasets queries files backups commands runs
