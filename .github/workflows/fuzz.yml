name: Fuzz

on:
  schedule:
    - cron: "43 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  fuzz:
    runs-on: ubuntu-24.04
    # Each target runs for five minutes.
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false

      - name: Install cargo-fuzz
        run: |
          rustup default 1.100
          rustup toolchain install nightly --profile minimal
          cargo +nightly install --locked cargo-fuzz

      - name: Restore the inputs of earlier runs
        uses: actions/cache/restore@v6
        with:
          path: fuzz/generated
          key: fuzz-${{ github.run_id }}
          restore-keys: fuzz-

      - run: cargo xtask fuzz

      - name: Save the inputs for later runs
        if: ${{ !cancelled() }}
        uses: actions/cache/save@v6
        with:
          path: fuzz/generated
          key: fuzz-${{ github.run_id }}-${{ github.run_attempt }}

      - name: Upload the findings
        if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: findings
          path: fuzz/artifacts
