# Runs the tests for each push and pull request. For a tag such as v0.4.0, runs all shards, and then publishes the files of ./package and the manual.
name: Test and release
on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:

permissions:
  contents: read

env:
  # From here, the published programs download baton for servers with another system or processor.
  RELEASES: ${{ github.server_url }}/${{ github.repository }}/releases

jobs:
  test:
    name: Test
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    # The tests boot servers, which needs root on Debian, and the host's control groups.
    container:
      image: rust:1.100-bookworm
      options: --privileged --cgroupns=host --init
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      - run: .ci/run

  shards:
    name: Shard ${{ matrix.shard }}
    if: github.ref_type == 'tag'
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        shard: [1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18]
    container:
      image: rust:1.100-bookworm
      options: --privileged --cgroupns=host --init
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
          fetch-depth: 0 # the tests of upgrades build the last released commit
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      - run: ./check shard "$SHARD"
        env:
          SHARD: ${{ matrix.shard }}
          BATON_SKIPS_NOTHING: "1"
          CARGO_INCREMENTAL: "0"

  test-macos:
    name: Test on macOS
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      - run: cargo build --locked --profile fast --package baton
      - run: "cargo test --locked --profile fast --package baton-source --lib -- macos:: working_copy::"
      - run: tests/without-servers target/fast/baton

  release:
    name: Release
    if: github.ref_type == 'tag'
    needs: [test, test-macos, shards]
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    permissions:
      contents: write # to publish the release
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      - name: Check the tag, and write the notes
        run: packaging/release-notes "$GITHUB_REF_NAME" >"$RUNNER_TEMP/notes.md"
      - run: BATON_RELEASES=$RELEASES ./package
      - name: Build the manual
        run: |
          cargo install --locked mdbook@0.5.2 lychee@0.23.0
          ./manual
          tar -czf "$RUNNER_TEMP/manual.tar.gz" -C target manual
      - name: Publish
        env:
          GH_TOKEN: ${{ github.token }}
        run: >-
          gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file "$RUNNER_TEMP/notes.md"
          target/release-files/* "$RUNNER_TEMP/manual.tar.gz"

  release-macos:
    name: Release for macOS
    needs: release
    runs-on: macos-15
    timeout-minutes: 120
    permissions:
      contents: write # to add to the release
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      - run: BATON_RELEASES=$RELEASES cargo build --locked --release --package baton
      - name: Publish
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          name=baton-${GITHUB_REF_NAME#v}-macos-aarch64
          gh release download "$GITHUB_REF_NAME" --pattern SHA256SUMS --pattern DEPENDENCIES.txt
          mkdir "$name"
          cp target/release/baton LICENSE README.md CHANGELOG.md DEPENDENCIES.txt "$name"
          tar -czf "$name.tar.gz" "$name"
          sed -i '' /-macos-/d SHA256SUMS
          shasum -a 256 "$name.tar.gz" >>SHA256SUMS
          gh release upload "$GITHUB_REF_NAME" --clobber "$name.tar.gz" SHA256SUMS
