name: Start Coracle
description: Installs Coracle, starts a Kubernetes cluster and sets KUBECONFIG for later steps.

inputs:
  version:
    description: The release to install, such as 0.1.0. Defaults to the latest release in this action's repository.
  download-url:
    description: URL or directory to download release files from, instead of GitHub releases.
  public-key:
    description: Public key used to verify the release signature. Requires minisign on the runner.
  agents:
    description: Number of nodes.
    default: "1"
  images:
    description: Images to load, one per line, as FILE.wasm=NAME or as an archive.
  manifests:
    description: Files, directories or URLs to apply with kubectl, one per line. The action waits for their workloads.
  timeout:
    description: Seconds to wait for each workload.
    default: "120"
  image-rules:
    description: File with rules that substitute, simulate or run host commands for Linux images.
  up-flags:
    description: Extra arguments for `coracle up`, one per line.

outputs:
  kubeconfig:
    description: The path of the administrator's kubeconfig.
    value: ${{ steps.start.outputs.KUBECONFIG }}
  node-ip:
    description: The address that serves NodePort Services.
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
        IMAGE_RULES: ${{ inputs.image-rules }}
        UP_FLAGS: ${{ inputs.up-flags }}
      # When the job finishes, the runner stops the cluster and clears the temporary directory.
      run: |
        flags=(--timeout "$TIMEOUT" --agents "$AGENTS")
        add() { while IFS= read -r line; do [ -z "$line" ] || flags+=("$1=$line"); done <<< "$2"; }
        add --image "$IMAGES"
        add --manifest "$MANIFESTS"
        add --up-flag "$UP_FLAGS"
        add --image-rules "$IMAGE_RULES"
        # Jobs on a self-hosted runner share a home directory, so the name is unique and no kubeconfig is updated.
        TMPDIR=$RUNNER_TEMP coracle cluster create "ci-$$-$RANDOM" --kubeconfig /dev/null "${flags[@]}" \
          | tee -a "$GITHUB_ENV" "$GITHUB_OUTPUT"
