# This workflow passes actionlint, but it has not run on GitHub yet.
name: Release check

on:
  schedule:
    - cron: "17 2 * * 0" # Every Sunday.
  workflow_dispatch:

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-24.04
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - id: list
        run: echo "parts=$(.ci/release-check --list | jq -cnR '[inputs]')" >>"$GITHUB_OUTPUT"

  part:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.list.outputs.parts) }}
    runs-on: ubuntu-24.04
    # These two parts boot emulated machines.
    timeout-minutes: ${{ contains(fromJSON('["deployments", "cloud"]'), matrix.part) && 180 || 60 }}
    container:
      # See ci.yml for the reasons.
      image: python:3.14-bookworm
      options: --privileged --init --shm-size 6g
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - run: git config --global --add safe.directory '*'
      - run: make release-check
        env:
          PARTS: ${{ matrix.part }}
          POWER_CUTS: 3 # The default of 20 takes more than an hour.
      - uses: actions/upload-artifact@v6
        if: always()
        with:
          name: ${{ matrix.part }}
          path: |
            build/reports
            build/release-check
