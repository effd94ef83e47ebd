// Package ecosystem drives programs that others wrote, unmodified, against real
// members: clients of other languages, resolvers, supervisors, dashboards.
//
// There is nothing here but tests, a file a program (or family of programs).
// Each program has one smoke test of seconds, which every run of the tests has,
// and what proves more asks everything(t) first: `make ecosystem` runs that.
//
// Which Debian packages they come from stands in .ci/programs; .ci/install
// installs them for CI and for `make ecosystem`. `make test` installs none of
// them, and skips, saying so, the smoke tests of what this machine lacks. In CI
// (CI=true) and with -all a missing program is a failure.
//
// Of npm's packages testdata/node names some, with exact versions; they are installed there.
//
// Kubernetes' API server and Consul are conda-forge's, which micromamba installs into bin/kubernetes and bin/consul; those on the PATH will do, too.
//
// Members are sdk/mustertest's, or for clients that are to come over TLS, too, and as users, eachEntrance's.
package ecosystem
