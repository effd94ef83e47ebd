name: Long-running tests
on:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:
  workflow_call:
permissions:
  contents: read
jobs:
  release-check:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the proofs build earlier releases
          persist-credentials: false
      - uses: ./.github/actions/tools
        with:
          cache: release-check
      - run: .ci/container make release-check
      - run: .ci/container make third-parties ONLY=TestKubernetesStorage
      - uses: actions/upload-artifact@v4
        if: always()
        with:
          name: release-check-logs
          path: bin/release-check
