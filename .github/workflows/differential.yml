# Compares Coracle with Kubernetes on new seeds. A run fails only on a difference that blocks a release, and its summary
# lists the others. See docs/contributing/releasing.md.
name: Differential

on:
  schedule:
    - cron: "23 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  new-seeds:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false

      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none

      - name: Install etcd and Kubernetes
        run: |
          apt-get update
          apt-get install -y --no-install-recommends etcd-server
          micromamba create -q -y -p "$PWD/target/kubernetes" -c conda-forge kubernetes-server=1.34
          echo "$PWD/target/kubernetes/bin" >> "$GITHUB_PATH"

      - name: Run new seeds for an hour
        run: cargo xtask differential --duration 3600 | tee target/differences.log

      - name: Summarize the differences
        if: ${{ !cancelled() }}
        run: |
          # GitHub rejects a summary of more than 1 MiB.
          tail -c 500000 target/differences.log | sed 's/^/    /' >> "$GITHUB_STEP_SUMMARY"
