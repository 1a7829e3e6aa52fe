# Builds release artifacts and tests their installation on every platform. Does not publish them.
#
# Untested:
# - This workflow has never run; it has only passed actionlint.
# - For macOS, Coracle has passed `cargo check`; it has never been linked or run there. Those jobs may fail without failing
#   the workflow, in which case the release has no macOS artifacts.
#
# The glibc binaries use profile-guided optimization (see docs/contributing/releasing.md).
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

env:
  RUSTUP_TOOLCHAIN: "1.95"

jobs:
  build:
    strategy:
      fail-fast: false
      matrix:
        include:
          - { target: x86_64-unknown-linux-gnu, glibc: .2.17, runner: ubuntu-24.04 }
          - { target: x86_64-unknown-linux-musl, runner: ubuntu-24.04 }
          - { target: aarch64-unknown-linux-gnu, glibc: .2.17, runner: ubuntu-24.04-arm }
          - { target: aarch64-unknown-linux-musl, runner: ubuntu-24.04-arm }
          - { target: x86_64-apple-darwin, runner: macos-15-intel }
          - { target: aarch64-apple-darwin, runner: macos-15 }
    runs-on: ${{ matrix.runner }}
    continue-on-error: ${{ startsWith(matrix.runner, 'macos') }}
    timeout-minutes: 180
    env:
      TARGET: ${{ matrix.target }}
      GLIBC: ${{ matrix.glibc }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false

      - name: Install the linker and profiling tools
        if: runner.os == 'Linux'
        run: |
          python3 -m venv "$RUNNER_TEMP/zig"
          "$RUNNER_TEMP/zig/bin/pip" install cargo-zigbuild ziglang
          echo "$RUNNER_TEMP/zig/bin" >> "$GITHUB_PATH"
          sudo apt-get update
          sudo apt-get install -y nginx wrk
          # The gateway benchmark runs in a user namespace.
          sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0

      - name: Build
        run: |
          rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component llvm-tools --target "$TARGET"
          CORACLE_BUILD_DATE=$(TZ=UTC git log -1 --date=format-local:%FT%TZ --format=%cd)
          export CORACLE_GIT_COMMIT=$GITHUB_SHA CORACLE_BUILD_DATE
          cargo fetch --locked
          cargo xtask dist --target "$TARGET"
          "target/$TARGET/dist/coracle" version

      - uses: actions/upload-artifact@v5
        with:
          name: binary-${{ matrix.target }}
          path: target/${{ matrix.target }}/dist/coracle

      - name: Build the agent-only binary
        if: runner.os == 'Linux'
        run: |
          CORACLE_BUILD_DATE=$(TZ=UTC git log -1 --date=format-local:%FT%TZ --format=%cd)
          export CORACLE_GIT_COMMIT=$GITHUB_SHA CORACLE_BUILD_DATE
          cargo zigbuild --locked -p coracle --no-default-features --profile agent --target "$TARGET$GLIBC"

      - uses: actions/upload-artifact@v5
        if: runner.os == 'Linux'
        with:
          name: binary-${{ matrix.target }}-agent
          path: target/${{ matrix.target }}/agent/coracle

  package:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false

      - uses: actions/download-artifact@v5
        with:
          pattern: binary-*
          path: target/binaries

      - name: Install tools and generate completions and man pages
        run: |
          sudo apt-get update
          sudo apt-get install -y minisign umoci
          rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
          coracle=target/binaries/binary-x86_64-unknown-linux-gnu/coracle
          chmod +x "$coracle"
          mkdir -p target/share/completions target/share/man
          for shell in bash zsh fish; do "$coracle" completion $shell > target/share/completions/coracle.$shell; done
          "$coracle" man target/share/man
          npm --prefix ui ci --ignore-scripts
          npm --prefix ui run build
          cp ui/dist/licenses.txt target/share/console-licenses.txt
          version=$("$coracle" version | cut -d' ' -f2)
          if [ "$GITHUB_REF_TYPE" = tag ] && [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "error: tag $GITHUB_REF_NAME does not match binary version $version"
            exit 1
          fi
          echo "VERSION=$version" >> "$GITHUB_ENV"

      - name: Package
        env:
          CORACLE_SIGNING_KEY: ${{ secrets.CORACLE_SIGNING_KEY }}
          CORACLE_MAINTAINER: ${{ vars.CORACLE_MAINTAINER }}
        run: |
          binaries=()
          for dir in target/binaries/binary-*; do binaries+=("${dir##*/binary-}=$dir/coracle"); done
          packaging/package.py --version "$VERSION" --share target/share --out target/files --binary "${binaries[@]}" \
            --download-url "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases/download/v$VERSION"

      - name: Build the site
        run: CORACLE_SOURCE_URL=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_SHA packaging/build_site.py

      - uses: actions/upload-artifact@v5
        with:
          name: release
          path: target/files

      - uses: actions/upload-artifact@v5
        with:
          name: site
          path: target/site

  install:
    needs: package
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm, macos-15-intel, macos-15]
    runs-on: ${{ matrix.runner }}
    continue-on-error: ${{ startsWith(matrix.runner, 'macos') }}
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false

      - uses: actions/download-artifact@v5
        with:
          name: release
          path: target/files

      - name: Install each package and run the README example
        run: |
          python3 -m venv target/venv
          target/venv/bin/pip install -r packaging/requirements.txt
          CORACLE_RELEASE=target/files target/venv/bin/python -m pytest -rP packaging/tests/test_install.py

      - name: Run the image as a non-root user with a read-only root filesystem
        if: runner.os == 'Linux'
        run: |
          image=$(docker load -q -i target/files/coracle-*-"$(dpkg --print-architecture)".oci.tar | sed 's/.*: //')
          docker run -d --name coracle --read-only --cap-drop ALL --user 4711 "$image"
          timeout 60 sh -c 'until docker exec coracle coracle run coracle.local/samples/hello; do sleep 1; done'

      - uses: ./sdk/ci/start
        if: runner.os == 'Linux'
        with:
          download-url: target/files
          manifests: wasm-samples/hello.yaml

      - name: Send a request to the sample application
        if: runner.os == 'Linux'
        run: curl -fsS --retry 10 --retry-all-errors "http://$CORACLE_NODE_IP:30080/"

      - uses: ./sdk/ci/dump
        if: failure()
        with:
          name: dump-${{ matrix.runner }}
