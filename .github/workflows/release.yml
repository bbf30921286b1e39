# A tag such as v1.2.3 makes a draft release. A manual run on a branch only builds the files.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/test.yml

  linux:
    strategy:
      matrix:
        target: [x86_64-unknown-linux-gnu, aarch64-unknown-linux-gnu]
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: rust:1.100.1-bookworm
      # The check creates namespaces.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: |
          apt-get update
          apt-get install -y --no-install-recommends iproute2 jq python3-venv qemu-user-static skopeo umoci
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - run: rustup target add ${{ matrix.target }}
      - run: scripts/release.sh ${{ matrix.target }}
      - run: scripts/check-release.sh
      - uses: actions/upload-artifact@v5
        with:
          name: ${{ matrix.target }}
          path: target/artifacts
          if-no-files-found: error

  macos:
    strategy:
      matrix:
        include:
          - { os: macos-15, target: aarch64-apple-darwin }
          - { os: macos-15-intel, target: x86_64-apple-darwin }
    runs-on: ${{ matrix.os }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
      - run: rustup toolchain install 1.100.1 --profile minimal && rustup default 1.100.1
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - run: scripts/release.sh ${{ matrix.target }}
      - name: Run the demo from the archive
        run: |
          tar -xzf target/artifacts/*.tar.gz --strip-components 1 -C "$RUNNER_TEMP"
          "$RUNNER_TEMP/bin/weft" demo --seconds 5
      - uses: actions/upload-artifact@v5
        with:
          name: ${{ matrix.target }}
          path: target/artifacts
          if-no-files-found: error

  draft:
    if: github.ref_type == 'tag'
    needs: [test, linux, macos]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v6
      - name: Merge and verify the checksums
        run: |
          # Every job has built the npm package, and the last one stays.
          for directory in ./*/; do
            (cd "$directory" && sha256sum --check SHA256SUMS)
            mv "$directory"weft* .
          done
          sha256sum weft* > SHA256SUMS
      - name: Check that the tag matches the version in Cargo.toml
        run: ls "weft-${GITHUB_REF_NAME#v}-linux-amd64.tar.gz"
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --generate-notes weft* SHA256SUMS
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
