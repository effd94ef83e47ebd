# Builds a tagged release into a draft, which a maintainer publishes. See docs/design/testing.md.
name: Release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
jobs:
  version:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Check that the changelog, the chart and the clients name this version
        run: |
          grep -Fx "## ${GITHUB_REF_NAME#v}" CHANGELOG.md
          grep -Fx "appVersion: ${GITHUB_REF_NAME#v}" deploy/kubernetes/muster/Chart.yaml
          grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" sdk/python/pyproject.toml
          grep -Fx "  \"version\": \"${GITHUB_REF_NAME#v}\"," sdk/node/package.json
  ci:
    needs: version
    uses: ./.github/workflows/ci.yml
  release-check:
    needs: version
    uses: ./.github/workflows/release-check.yml
  govulncheck:
    uses: ./.github/workflows/govulncheck.yml
  build:
    needs: [ci, release-check, govulncheck]
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the binary takes its version from the tag
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          check-latest: true
          cache: false
      - run: make dist
      - name: Create the draft
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          awk -v heading="## ${GITHUB_REF_NAME#v}" '/^## / { inside = $0 == heading; next } inside' CHANGELOG.md |
            gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes-file - dist/*
