# Zensical configuration for the documentation site. build_site.py adds pages missing from `nav` under "More".
site_name: Coracle
use_directory_urls: false

theme:
  # Do not load third-party fonts.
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
  - Contents: contents.md
  - Getting started:
      - Quick start: getting-started/quick-start.md
      - "Tutorial: A stateful application": getting-started/stateful-application.md
      - "Tutorial: Deploy and recover a site": getting-started/deploy-and-recover.md
      - Installation: getting-started/installation.md
  - Application guides:
      - Build an application: guides/applications/languages.md
      - Python: guides/applications/python.md
      - JavaScript and TypeScript: guides/applications/javascript.md
      - Files and static sites: guides/applications/files.md
      - Deploy an application: guides/applications/deploy.md
      - Operate an application: guides/applications/operate.md
      - Releases and health checks: guides/applications/releases.md
      - Deploy with the REST API: guides/applications/rest-api.md
      - Workers: guides/applications/workers.md
      - Runs, jobs, and sandboxes: guides/applications/runs.md
      - Manage applications with kubectl and Helm: guides/applications/kubectl-and-helm.md
      - Application permissions: guides/applications/permissions.md
      - Spin, SpinKube, and wasmCloud: guides/applications/spin.md
      - MQTT and cron triggers: guides/applications/triggers.md
      - Web console: guides/applications/console.md
      - Images and registries: guides/applications/images.md
      - Persistent volumes: guides/applications/volumes.md
      - Key-value stores and Redis: guides/applications/key-value.md
      - SQL databases: guides/applications/databases.md
      - Blob storage: guides/applications/blobs.md
      - Ingress: guides/applications/gateway.md
      - Access control: guides/applications/access-control.md
      - Gateway API: guides/applications/gateway-api.md
      - TLS certificates: guides/applications/certificates.md
      - Pod certificates and trust bundles: guides/applications/pod-certificates.md
      - LoadBalancer Services: guides/applications/load-balancers.md
      - Custom DNS names: guides/applications/dns.md
      - Scale to zero: guides/applications/scale-to-zero.md
      - Debug with the toolbox: guides/applications/toolbox.md
      - Profile an application: guides/applications/profiling.md
  - Edge guides:
      - Join edge devices: guides/edge/join-devices.md
      - "Tutorial: publish sensor readings": guides/edge/sensor-tutorial.md
      - NAT, firewalls, and proxies: guides/edge/networking.md
      - Run the agent as a systemd service: guides/edge/systemd.md
      - Offline operation: guides/edge/offline-operation.md
      - Application updates: guides/edge/application-updates.md
      - Access hardware and host services: guides/edge/host-access.md
      - MQTT: guides/edge/mqtt.md
      - Metered links: guides/edge/metered-links.md
      - Resource-constrained devices: guides/edge/small-devices.md
  - CI guides:
      - CI pipelines: guides/ci/pipelines.md
      - Migrate from kind: guides/ci/migrate-from-kind.md
      - Test with pytest: python.md
      - Test operators with envtest: guides/ci/envtest.md
      - Test against several Kubernetes versions: guides/ci/kubernetes-versions.md
      - Testcontainers: guides/ci/testcontainers.md
      - Image rules: guides/ci/image-rules.md
      - Test Go operators: guides/ci/go-operators.md
      - Host commands: guides/ci/host-commands.md
      - Reach Services and pods from the host: guides/ci/proxy.md
      - cert-manager certificates: guides/ci/cert-manager.md
      - Fake nodes: guides/ci/fake-nodes.md
      - Fault injection and test controls: guides/ci/test-controls.md
  - Operations:
      - Configuration: operations/configuration.md
      - Workload isolation: operations/workload-isolation.md
      - Run in production: operations/production.md
      - High availability: operations/high-availability.md
      - Backup and restore: operations/backup-and-restore.md
      - Volume backups: operations/volume-backups.md
      - Authentication and authorization: operations/authentication-and-authorization.md
      - Certificate and key rotation: operations/key-rotation.md
      - Datastore: operations/datastore.md
      - Monitoring: operations/monitoring.md
      - Alert runbooks: operations/alerts.md
      - Tracing: operations/tracing.md
      - Upgrading: operations/upgrading.md
      - Power loss, disk faults, and wrong clocks: operations/unattended-recovery.md
      - Safe mode: operations/safe-mode.md
      - Troubleshooting: operations/troubleshooting.md
  - Concepts:
      - Architecture: concepts/architecture.md
      - Runtime environment: concepts/runtime.md
      - Differences from Kubernetes: concepts/differences-from-kubernetes.md
      - Conformance: concepts/conformance.md
      - Upstream end-to-end tests: concepts/upstream-tests.md
      - Application compatibility: concepts/application-compatibility.md
      - Benchmarks: concepts/benchmarks.md
      - Threat model: concepts/threat-model.md
  - Reference:
      - CLI: reference/cli.md
      - REST API: reference/rest-api.md
      - coracle.toml: reference/coracle-toml.md
      - App and Release: reference/apps.md
      - Cluster selection: reference/cluster-selection.md
      - Annotations: reference/annotations.md
      - Ports: reference/ports.md
      - JavaScript APIs: reference/javascript.md
      - Python packages: reference/python-packages.md
      - Limits: reference/limits.md
      - Known issues: reference/known-issues.md
      - Accepted differences: reference/accepted-differences.md
      - Metrics: reference/metrics.md
      - Console API: reference/console-api.md
  - Contributing:
      - Contributing guide: contributing.md
      - Testing: contributing/testing.md
      - Debugging: contributing/debugging.md
      - Benchmarks and profiling: contributing/benchmarks.md
      - Extending Coracle: contributing/extending.md
      - Upgrade Kubernetes: contributing/upgrading-kubernetes.md
      - Code style: contributing/code-style.md
      - Releasing: contributing/releasing.md
      - Design decisions: contributing/decisions/README.md
      - Security policy: security.md
      - Changelog: changelog.md
