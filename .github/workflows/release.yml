name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  build:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    env:
      RUSTUP_TOOLCHAIN: "1.100"
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: deploy/check_tag "$GITHUB_REF_NAME"
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - name: Install Rust and debootstrap
        run: |
          rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
          sudo apt-get update -qq
          sudo apt-get install -y -qq debootstrap debian-archive-keyring
      - run: deploy/build
      - run: deploy/package --programs target/portable/release
      - run: deploy/image target/package/*-linux.tar.gz
      - run: sudo TINYKV_TEST_NO_SKIPS=1 .ci/try_archive target/package/*-linux.tar.gz
      - run: sudo TINYKV_TEST_NO_SKIPS=1 .ci/try_package target/package/*.deb bookworm
      # This step may skip, because Debian's mirrors drop old releases. deploy/build has checked the symbols.
      - run: sudo .ci/try_package target/package/*.deb bullseye
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.runner }}
          path: target/package
          if-no-files-found: error

  # Only this job may write, and it runs none of the dependencies' code.
  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          path: target/package
          merge-multiple: true
      - run: deploy/checksums target/package
      - name: Publish the release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
          CHANGELOG: ${{ github.server_url }}/${{ github.repository }}/blob/${{ github.ref_name }}/CHANGELOG.md
        run: |
          gh release create "$GITHUB_REF_NAME" target/package/* --verify-tag \
            --title "TinyKV ${GITHUB_REF_NAME#v}" --notes "See the [changelog]($CHANGELOG)."
