name: Upload Coracle diagnostics
description: Uploads logs, events and objects (excluding Secrets) from the cluster created by the `start` action.

inputs:
  name:
    description: Artifact name. Must be unique for each job in a matrix.
    default: coracle-dump

runs:
  using: composite
  steps:
    - name: Dump the cluster
      if: always() && env.CORACLE_CLUSTER != ''
      shell: bash
      run: coracle cluster dump "$CORACLE_CLUSTER" --output "$RUNNER_TEMP/coracle-dump"

    # Even a failed dump contains the cluster log.
    - name: Upload the dump
      if: always() && env.CORACLE_CLUSTER != ''
      uses: actions/upload-artifact@v7
      with:
        name: ${{ inputs.name }}
        path: ${{ runner.temp }}/coracle-dump
