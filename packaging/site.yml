# Zensical's settings for the site. build_site.py lists a page of docs/ that `nav` does not name under "More".
site_name: Coracle
use_directory_urls: false

theme:
  # Readers' browsers ask nobody else for anything.
  font: false
  icon: {logo: lucide/sailboat}
  features: [content.code.copy, navigation.sections, navigation.footer, search.highlight]
  palette:
    - {media: "(prefers-color-scheme: light)", scheme: default, primary: teal, accent: teal}
    - {media: "(prefers-color-scheme: dark)", scheme: slate, primary: teal, accent: teal}

markdown_extensions:
  - tables
  - pymdownx.highlight
  - pymdownx.superfences
  - pymdownx.tasklist: {custom_checkbox: true}
  - toc: {permalink: true}

nav:
  - Overview: index.md
  - Install: getting-started/installation.md
  - When something is wrong: operations/troubleshooting.md
  - Troubleshooting: operations/troubleshooting.md
  - Testing:
      - In CI: guides/ci/pipelines.md
      - With pytest: python.md
      - With envtest: guides/ci/envtest.md
      - With Testcontainers: guides/ci/testcontainers.md
      - Fake nodes: guides/ci/fake-nodes.md
      - Faults, clock, snapshots: guides/ci/test-controls.md
  - Applications:
      - Languages: guides/applications/languages.md
      - What a program finds: concepts/runtime.md
      - Images: guides/applications/images.md
      - The console: guides/applications/console.md
      - With curl alone: guides/applications/rest-api.md
      - Scale to zero: guides/applications/scale-to-zero.md
      - What is on a device: guides/edge/host-access.md
  - Traffic:
      - Gateway: guides/applications/gateway.md
      - Gateway API: guides/applications/gateway-api.md
      - Certificates: guides/applications/certificates.md
      - Load balancers: guides/applications/load-balancers.md
  - Operating:
      - Devices: guides/edge/join-devices.md
      - Devices without a link: guides/edge/offline-operation.md
      - Upgrading: operations/upgrading.md
  - Project:
      - Architecture: concepts/architecture.md
      - Decisions: contributing/decisions/README.md
      - Conformance: concepts/conformance.md
      - Threat model: concepts/threat-model.md
      - Security: security.md
      - Contributing: contributing.md
      - Releasing: contributing/releasing.md
      - Changelog: changelog.md
