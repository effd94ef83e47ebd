# govulncheck downloads its database, so it is not part of .ci/run.
name: Vulnerabilities
on:
  schedule:
    - cron: "43 4 * * *"
  pull_request:
    paths: [go.mod, go.sum]
  workflow_dispatch:
  workflow_call:
permissions:
  contents: read
jobs:
  govulncheck:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          check-latest: true
      - run: go run golang.org/x/vuln/cmd/govulncheck@latest ./...
