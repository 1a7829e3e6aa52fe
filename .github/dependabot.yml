version: 2
updates:
  - package-ecosystem: cargo
    directory: /
    schedule:
      interval: weekly
    groups:
      cargo:
        update-types: [minor, patch]
    ignore:
      # Coracle follows wasmtime's LTS releases.
      - dependency-name: "wasmtime*"
        update-types: ["version-update:semver-major"]
      - dependency-name: cranelift-codegen
        update-types: ["version-update:semver-major", "version-update:semver-minor"]
      # These only select features of the versions that wasmtime uses.
      - dependency-name: foldhash
        update-types: ["version-update:semver-major", "version-update:semver-minor"]
      - dependency-name: hashbrown
        update-types: ["version-update:semver-major", "version-update:semver-minor"]
      - dependency-name: wasm-encoder
        update-types: ["version-update:semver-major", "version-update:semver-minor"]

  - package-ecosystem: npm
    directories: [/ui, /languages/javascript]
    schedule:
      interval: weekly
    groups:
      npm:
        update-types: [minor, patch]

  - package-ecosystem: gomod
    directories: [/sdk/go, /crates/control-plane/api-semantics/tests/go]
    schedule:
      interval: monthly

  - package-ecosystem: pip
    directory: /packaging
    schedule:
      interval: monthly

  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
