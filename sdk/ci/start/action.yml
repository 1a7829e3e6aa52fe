name: Start Coracle
description: Installs Coracle and starts a Kubernetes cluster that the following steps find in KUBECONFIG.

inputs:
  version:
    description: The release to install, such as 0.1.0. By default the latest of the repository that has this action.
  download-url:
    description: Where the files of a release are, a URL or a folder, in place of that repository's releases.
  public-key:
    description: A minisign public key whose signature the release must have. The runner needs minisign for it.
  agents:
    description: Number of nodes.
    default: "1"
  images:
    description: Images to load, one in a line, as FILE.wasm=NAME or as an archive.
  manifests:
    description: Files, folders or URLs to apply with kubectl, one in a line. The action waits for their workloads.
  timeout:
    description: Seconds that each workload may take.
    default: "120"
  up-flags:
    description: Further arguments of `coracle up`, one in a line.

outputs:
  kubeconfig:
    description: The path of the administrator's kubeconfig.
    value: ${{ steps.start.outputs.KUBECONFIG }}
  node-ip:
    description: The address at which node ports answer.
    value: ${{ steps.start.outputs.CORACLE_NODE_IP }}

runs:
  using: composite
  steps:
    - name: Install Coracle
      shell: bash
      env:
        VERSION: ${{ inputs.version }}
        FROM: ${{ inputs.download-url }}
        RELEASES: ${{ github.server_url }}/${{ github.action_repository || github.repository }}/releases
        CORACLE_PUBLIC_KEY: ${{ inputs.public-key }}
      run: |
        if [ -n "$VERSION" ]; then release=$RELEASES/download/v${VERSION#v}; else release=$RELEASES/latest/download; fi
        sh "$GITHUB_ACTION_PATH/../../../packaging/install.sh" --from "${FROM:-$release}" --prefix "$RUNNER_TEMP/coracle"
        echo "$RUNNER_TEMP/coracle/bin" >> "$GITHUB_PATH"

    - name: Start the cluster
      id: start
      shell: bash
      env:
        AGENTS: ${{ inputs.agents }}
        IMAGES: ${{ inputs.images }}
        MANIFESTS: ${{ inputs.manifests }}
        TIMEOUT: ${{ inputs.timeout }}
        UP_FLAGS: ${{ inputs.up-flags }}
      # The runner ends the cluster with the job, and empties its temporary directory.
      run: |
        TMPDIR=$RUNNER_TEMP coracle-ci start --agents "$AGENTS" --image "$IMAGES" --manifest "$MANIFESTS" \
          --timeout "$TIMEOUT" --up-flag "$UP_FLAGS" | tee -a "$GITHUB_ENV" "$GITHUB_OUTPUT"
