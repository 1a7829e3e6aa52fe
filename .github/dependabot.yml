version: 2
updates:
  - package-ecosystem: cargo
    directory: /
    schedule:
      interval: weekly
    groups:
      # These must have matching versions.
      wasmtime:
        patterns: ["wasmtime*", "cranelift-*"]
      cargo:
        update-types: [minor, patch]
    ignore:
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
    ignore:
      # These match the Kubernetes version that Coracle implements.
      - dependency-name: "k8s.io/*"
        update-types: ["version-update:semver-minor"]

  - package-ecosystem: pip
    directory: /packaging
    schedule:
      interval: monthly

  - package-ecosystem: github-actions
    directories: [/, /sdk/ci/*]
    schedule:
      interval: monthly
