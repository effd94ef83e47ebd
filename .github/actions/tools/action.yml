name: Tools
description: Installs the tools that .ci/container passes to its container, and keeps Go's caches
inputs:
  cache:
    description: The name of the saved caches; jobs that compile different code need different names
    required: true
runs:
  using: composite
  steps:
    - uses: actions/setup-go@v6
      with:
        go-version: "1.27"
        check-latest: true
        cache: false
    - uses: actions/setup-node@v6
      with:
        node-version: "26"
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
    - uses: actions/cache@v4
      with:
        path: ~/.cache/muster-ci
        key: go-${{ inputs.cache }}-${{ github.sha }}
        restore-keys: go-${{ inputs.cache }}-
