name: Tools
description: Installs the tools that .ci/container passes to its container
runs:
  using: composite
  steps:
    - uses: actions/setup-go@v6
      with:
        go-version: "1.26"
        check-latest: true
        cache: false
    - uses: actions/setup-node@v6
      with:
        node-version: "20"
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
