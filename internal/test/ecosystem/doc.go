// Package ecosystem runs unmodified third-party programs against real members: clients in other
// languages, resolvers, supervisors and dashboards.
//
// The package contains only tests, with one file per program or family of programs. Each program
// has a short smoke test that always runs. Longer tests call requireAll and run only in `make
// ecosystem`.
//
// .ci/programs lists the required Debian packages, and `make deps FOR=ecosystem` installs them.
// `make test ALL=1` skips the tests of missing programs. In CI and `make ecosystem`, those tests fail.
//
// The npm packages are pinned and installed in testdata/node.
//
// micromamba installs the Kubernetes API server and Consul from conda-forge into bin/kubernetes and
// bin/consul. Binaries on PATH also work.
//
// Members come from sdk/mustertest, or from forEachEndpoint for clients that are also tested with
// TLS and authentication.
package ecosystem
