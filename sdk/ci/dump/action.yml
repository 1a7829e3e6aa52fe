name: Keep Coracle's state
description: Uploads logs, events and objects (no Secrets) of the cluster that the action `start` has started.

inputs:
  name:
    description: The name of the artifact. Jobs of a matrix need one each.
    default: coracle-dump

runs:
  using: composite
  steps:
    - name: Dump the cluster
      if: always() && env.CORACLE_CI_DIR != ''
      shell: bash
      run: coracle-ci dump --dump "$RUNNER_TEMP/coracle-dump"

    # A dump that fails still has the cluster's log.
    - name: Upload the dump
      if: always() && env.CORACLE_CI_DIR != ''
      uses: actions/upload-artifact@v5
      with:
        name: ${{ inputs.name }}
        path: ${{ runner.temp }}/coracle-dump
