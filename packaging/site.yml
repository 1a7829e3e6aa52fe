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
  - Install: install.md
  - When something is wrong: troubleshooting.md
  - Troubleshooting: troubleshooting.md
  - Testing:
      - In CI: testing.md
      - With pytest: python.md
      - With envtest: envtest.md
      - With Testcontainers: testcontainers.md
      - Fake nodes: fake-nodes.md
      - Faults, clock, snapshots: test-controls.md
  - Applications:
      - Languages: languages.md
      - What a program finds: guests.md
      - Images: images.md
      - The console: console.md
      - With curl alone: rest.md
      - Scale to zero: scale-to-zero.md
      - What is on a device: edge-devices.md
  - Traffic:
      - Gateway: gateway.md
      - Gateway API: gateway-api.md
      - Certificates: certificates.md
      - Load balancers: load-balancers.md
  - Operating:
      - Devices: edge.md
      - Devices without a link: edge-autonomy.md
      - Upgrading: upgrading.md
  - Project:
      - Architecture: architecture.md
      - Decisions: decisions/README.md
      - Conformance: conformance.md
      - Threat model: threat-model.md
      - Security: security.md
      - Contributing: contributing.md
      - Releasing: releasing.md
      - Changelog: changelog.md
