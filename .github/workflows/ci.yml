name: CI

on:
  push:
    branches: [main]
  pull_request:
  # Catches new security advisories.
  schedule:
    - cron: "17 5 * * 1"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      # The minimum supported Rust version.
      image: rust:1.100-bookworm
      # Some tests create network namespaces.
      options: --privileged
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false

      - name: Restore the Cargo registry and build directory
        uses: actions/cache@v6
        with:
          path: |
            /usr/local/cargo/registry
            /var/cache/coracle-ci
          key: test-${{ runner.os }}-1.100-${{ hashFiles('Cargo.toml', 'Cargo.lock') }}
          restore-keys: test-${{ runner.os }}-1.100-

      - uses: actions/setup-node@v7
        with:
          node-version: 26

      - uses: azure/setup-kubectl@v5
        with:
          version: v1.36.2

      - uses: azure/setup-helm@v5

      - uses: actions/setup-go@v7
        with:
          go-version: "1.27"
          cache: false

      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none

      - name: Prepare
        run: |
          rustup component add clippy rustfmt
          # Ubuntu restricts unprivileged user namespaces by default.
          echo 0 > /proc/sys/kernel/apparmor_restrict_unprivileged_userns

      - name: Run lints and tests
        run: .ci/run ${{ github.event_name != 'pull_request' && '--slow' || '' }}

  macos:
    runs-on: macos-15
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: rustup default 1.100

      - uses: azure/setup-kubectl@v5
        with:
          version: v1.36.2

      - name: Build
        run: |
          cargo build --locked
          echo "$PWD/target/debug" >> "$GITHUB_PATH"

      - name: Run the quick start
        timeout-minutes: 15
        run: |
          coracle up -f wasm-samples/hello.yaml &
          cluster=$!
          curl --fail --retry 120 --retry-delay 2 --retry-all-errors --max-time 10 http://127.0.0.1:30080/
          export KUBECONFIG=~/.local/share/coracle/kubeconfig
          kubectl get pods
          coracle deploy coracle.local/samples/hello --name demo
          curl --fail --insecure https://demo.localhost:8443/
          kill "$cluster"
          wait "$cluster"

      - name: Run an ephemeral cluster
        timeout-minutes: 5
        run: coracle cluster run -- kubectl get nodes

  simulation:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: rustup default 1.100
      - run: cargo test --locked -p coracle-store --test store simulation::seeds
        env:
          CORACLE_SIM_SEEDS: 0..1000

  doc:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: rustup default 1.100
      - run: cargo doc --workspace --locked --no-deps
        env:
          RUSTDOCFLAGS: -D warnings

  deny:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          rust-version: "1.100.1"
          arguments: --workspace
