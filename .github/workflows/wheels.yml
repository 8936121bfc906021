# This workflow passes actionlint, but it has not run on GitHub yet.
name: Wheels

on:
  push:
    tags: ["v*"]
  workflow_dispatch: # Builds and tests the files, but releases nothing.

permissions:
  contents: read

jobs:
  source:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: pipx run build --sdist
      - name: Check that the tag names this version
        if: github.event_name == 'push'
        run: test -e "dist/peerdisco-${GITHUB_REF_NAME#v}.tar.gz"
      - uses: actions/upload-artifact@v6
        with:
          name: source
          path: dist/*.tar.gz
          if-no-files-found: error

  wheel:
    needs: source
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    steps:
      - uses: actions/download-artifact@v7
        with:
          name: source
      # Building from the source archive also shows that the archive is complete.
      - name: Build the wheel, and test it as pyproject.toml describes
        run: pipx run 'cibuildwheel==4.4.*' peerdisco-*.tar.gz
      - uses: actions/upload-artifact@v6
        with:
          name: ${{ matrix.runner }}
          path: wheelhouse/*.whl
          if-no-files-found: error

  release:
    if: github.event_name == 'push'
    needs: wheel
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/download-artifact@v7
        with:
          path: dist
          merge-multiple: true
      - name: Attach the files to the tag's release, which is created as a draft if necessary
        run: |
          gh release view "$GITHUB_REF_NAME" ||
            gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md."
          gh release upload "$GITHUB_REF_NAME" dist/*
