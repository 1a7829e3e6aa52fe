# Builds, tests and publishes a release when a tag is pushed. A manual run does everything except publish.
# See docs/contributing/releasing.md.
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
  RUSTUP_TOOLCHAIN: "1.100"

jobs:
  preflight:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    outputs:
      key: ${{ steps.check.outputs.key }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false

      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version

      - name: Install tools
        run: |
          sudo apt-get update
          sudo apt-get install -y minisign
          python3 -m venv target/packaging-venv
          target/packaging-venv/bin/pip install -r packaging/requirements.txt

      - name: Check the address, the tag, the changelog and the signing key
        id: check
        env:
          CORACLE_SIGNING_KEY: ${{ secrets.CORACLE_SIGNING_KEY }}
          TAG: ${{ github.ref_type == 'tag' && github.ref_name || '' }}
        run: |
          key=$(packaging/preflight.py --tag "$TAG" --repository "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" --notes notes.md)
          echo "key=$key" >> "$GITHUB_OUTPUT"

      - uses: actions/upload-artifact@v7
        with:
          name: notes
          path: notes.md

  # Cargo only warns if the console fails to build, so it is built here, once for all targets.
  web:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false

      - uses: actions/setup-node@v7
        with:
          node-version: 26

      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version

      - name: Build the console and the documentation site
        run: |
          npm --prefix ui ci --ignore-scripts
          npm --prefix ui run build
          packaging/build_site.py

      - uses: actions/upload-artifact@v7
        with:
          name: console
          path: ui/dist

      - uses: actions/upload-artifact@v7
        with:
          name: site
          path: target/site

  build:
    needs: [preflight, web]
    strategy:
      fail-fast: false
      matrix:
        include:
          - { target: x86_64-unknown-linux-gnu, runner: ubuntu-24.04 }
          - { target: aarch64-unknown-linux-gnu, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 360
    env:
      TARGET: ${{ matrix.target }}
      CORACLE_RELEASE_KEY: ${{ needs.preflight.outputs.key }}
      CORACLE_CONSOLE_DIST: ${{ github.workspace }}/ui/dist
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false

      - uses: actions/download-artifact@v8
        with:
          name: console
          path: ui/dist

      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version

      - name: Install the linker
        run: |
          python3 -m venv "$RUNNER_TEMP/zig"
          "$RUNNER_TEMP/zig/bin/pip" install cargo-zigbuild==0.25.1 ziglang==0.17.1
          echo "$RUNNER_TEMP/zig/bin" >> "$GITHUB_PATH"

      - name: Build
        run: |
          rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --target "$TARGET"
          CORACLE_BUILD_DATE=$(TZ=UTC git log -1 --date=format-local:%FT%TZ --format=%cd)
          export CORACLE_GIT_COMMIT=$GITHUB_SHA CORACLE_BUILD_DATE
          cargo fetch --locked
          cargo xtask dist --target "$TARGET"
          "target/$TARGET/dist/coracle" version

      - uses: actions/upload-artifact@v7
        with:
          name: binary-${{ matrix.target }}
          path: target/${{ matrix.target }}/dist/coracle

      - name: Build the agent-only binary
        run: |
          CORACLE_BUILD_DATE=$(TZ=UTC git log -1 --date=format-local:%FT%TZ --format=%cd)
          export CORACLE_GIT_COMMIT=$GITHUB_SHA CORACLE_BUILD_DATE
          cargo zigbuild --locked -p coracle --no-default-features --profile agent --target "$TARGET.2.17"

      - uses: actions/upload-artifact@v7
        with:
          name: binary-${{ matrix.target }}-agent
          path: target/${{ matrix.target }}/agent/coracle

  package:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false

      - uses: actions/download-artifact@v8
        with:
          pattern: binary-*
          path: target/binaries

      - uses: actions/download-artifact@v8
        with:
          name: console
          path: ui/dist

      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version

      - name: Install tools and generate completions and man pages
        run: |
          sudo apt-get update
          sudo apt-get install -y minisign
          python3 -m venv target/packaging-venv
          target/packaging-venv/bin/pip install -r packaging/requirements.txt
          rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
          coracle=target/binaries/binary-x86_64-unknown-linux-gnu/coracle
          chmod +x "$coracle"
          mkdir -p target/share/completions target/share/man
          for shell in bash zsh fish; do "$coracle" admin completion $shell > target/share/completions/coracle.$shell; done
          "$coracle" admin man target/share/man
          cp ui/dist/licenses.txt target/share/console-licenses.txt
          cp ui/dist/index.html target/share/console.html

      - name: Package
        env:
          CORACLE_SIGNING_KEY: ${{ secrets.CORACLE_SIGNING_KEY }}
        run: |
          binaries=()
          for dir in target/binaries/binary-*; do binaries+=("${dir##*/binary-}=$dir/coracle"); done
          packaging/package.py --strict --share target/share --out target/files --binary "${binaries[@]}"

      - uses: actions/upload-artifact@v7
        with:
          name: release
          path: target/files

  install:
    needs: package
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 40
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false

      - uses: actions/download-artifact@v8
        with:
          name: release
          path: target/files

      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version

      - uses: actions/setup-node@v7
        with:
          node-version: 26

      - name: Run the quick start, a device join and a signed upgrade from each package
        run: |
          sudo apt-get update
          sudo apt-get install -y minisign
          python3 -m venv target/venv
          target/venv/bin/pip install -r packaging/requirements.txt
          CORACLE_RELEASE=target/files target/venv/bin/python -m pytest packaging/tests/test_{install,release}.py

      - name: Install and remove the Debian package
        run: |
          sudo apt-get install -y ./target/files/coracle_*_"$(dpkg --print-architecture)".deb
          /usr/bin/coracle cluster run -- true
          sudo apt-get remove -y coracle

      - name: Run the documented Dockerfile as a non-root user with a read-only root filesystem
        run: |
          sed -n '/^FROM /,/^CMD /p' docs/getting-started/installation.md | docker build -t coracle -f - target/files
          docker run -d --name coracle --read-only --cap-drop ALL --user 4711 coracle
          timeout 60 sh -c 'until docker exec coracle coracle deploy coracle.local/samples/hello; do sleep 1; done'

      - uses: ./sdk/ci/start
        with:
          download-url: target/files
          manifests: wasm-samples/hello.yaml

      - name: Send a request to the sample application
        run: curl -fsS --retry 10 --retry-all-errors "http://$CORACLE_NODE_IP:30080/"

      - uses: ./sdk/ci/dump
        if: failure()
        with:
          name: dump-${{ matrix.runner }}

  virtual-machine:
    needs: package
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      # The kernel comes from this image's package sources.
      image: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false

      - uses: actions/download-artifact@v8
        with:
          name: release
          path: target/files

      - uses: actions/setup-go@v7
        with:
          go-version: "1.27"
          cache: false

      - uses: azure/setup-kubectl@v5
        with:
          version: v1.36.2

      # The builds of actions/setup-python need a later glibc than this container has.
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none

      - name: Install tools and download the kernel
        run: |
          apt-get update
          apt-get install -y --no-install-recommends qemu-system-arm qemu-utils e2fsprogs cpio kmod \
            minisign mosquitto mosquitto-clients
          micromamba create -q -y -p "$PWD/target/python" -c conda-forge "python=$(cat .python-version)"
          target/python/bin/python -m venv target/venv
          target/venv/bin/pip install componentize-py==0.25.1 uv==0.14.1
          target/venv/bin/pip download -d target/wheels --python-version 3.14 --only-binary :all: tzdata==2026.6 \
            -r languages/python/template/requirements.txt
          .ci/arm64-system target/arm64

      - name: Run applications, an upgrade and power cuts on the packaged arm64 agent
        env:
          CORACLE_POWER_CUTS: 9
        run: |
          mkdir target/server
          tar -xzf target/files/coracle-*-x86_64-unknown-linux-gnu.tar.gz -C target/server --strip-components 1
          CORACLE_ARM64_AGENT=$(realpath target/files/coracle-*-aarch64-unknown-linux-gnu-agent.tar.gz)
          export CORACLE_ARM64_AGENT CORACLE_ARM64_SYSTEM=$PWD/target/arm64 CORACLE_TEST_BINARY=$PWD/target/server/coracle
          export CORACLE_WHEELS=$PWD/target/wheels CORACLE_SKIP_LOG=$PWD/target/skipped PATH=$PWD/target/venv/bin:$PATH
          cargo test --locked -p coracle --test e2e -- arm64:: --test-threads 1
          test ! -s "$CORACLE_SKIP_LOG"

  differential:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container:
      image: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false

      - uses: actions/download-artifact@v8
        with:
          name: binary-x86_64-unknown-linux-gnu
          path: target/binary

      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none

      - name: Install etcd and Kubernetes
        run: |
          apt-get update
          apt-get install -y --no-install-recommends etcd-server
          micromamba create -q -y -p "$PWD/target/kubernetes" -c conda-forge kubernetes-server=1.34
          echo "$PWD/target/kubernetes/bin" >> "$GITHUB_PATH"

      - name: Compare the binary with Kubernetes on the regression tests and the recorded seed
        run: |
          chmod +x target/binary/coracle
          cargo run --locked -p coracle-differential -- --binary target/binary/coracle --replay
          cargo run --locked -p coracle-differential -- --binary target/binary/coracle --seed 1

  publish:
    if: github.event_name == 'push'
    needs: [install, virtual-machine, differential]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: release
          path: files

      - uses: actions/download-artifact@v8
        with:
          name: notes
          path: .

      - name: Create the release
        env:
          GH_TOKEN: ${{ github.token }}
          PRERELEASE: ${{ contains(github.ref_name, '-') }}
        run: |
          gh release create "$GITHUB_REF_NAME" files/* --repo "$GITHUB_REPOSITORY" --verify-tag \
            --title "Coracle ${GITHUB_REF_NAME#v}" --notes-file notes.md --prerelease="$PRERELEASE"

  # Unlike actions/deploy-pages, pushing to a branch works from a tag with a repository's default settings.
  publish-site:
    if: ${{ !contains(github.ref_name, '-') }}
    needs: publish
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: site
          path: .

      - name: Replace the gh-pages branch
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          touch .nojekyll
          git init --quiet --initial-branch gh-pages
          git add --all
          git -c user.name="$GITHUB_ACTOR" -c user.email="$GITHUB_ACTOR@users.noreply.github.com" \
            commit --quiet --message "docs: publish $GITHUB_REF_NAME"
          gh auth setup-git
          git push --force "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" gh-pages
