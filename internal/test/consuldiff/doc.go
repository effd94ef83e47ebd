// Package consuldiff sends the same requests to a real Consul and to a Muster agent's Consul port,
// and requires the same responses.
//
// The package contains only tests. make test ALL=1 runs a few sequences if Consul is installed (see
// .ci/install). This command, which make ecosystem includes, runs many:
//
//	make consul-differential TIME=5m SEED=7
//
// ARGS=-control compares Consul with a second Consul, which shows that the comparison itself is
// sound. ARGS=-replay=FILE runs the sequences in a file.
//
// # Sequences
//
// A sequence is a list of requests, one per line, in the form METHOD PATH BODY. It is generated
// from a seed, or read from testdata. Variables stand for the values that depend on the server:
//
//	$s1=PUT session/create    names the new session $s1
//	$k                        a key prefix that no earlier sequence used, since lock delays persist
//	$index(KEY)               the key's ModifyIndex, or 0 if the key does not exist
//	$u1                       the token of a user with narrow grants, in a second comparison with ACLs
//
// After each write, the test also reads and compares the state that the write may have changed.
// Keys and sessions must be equal at once after a write to either. After a write to the agent or
// the catalog, the test waits for the state to become equal.
//
// A sequence that shows a new difference is shrunk and printed. One that crashes Consul is skipped.
//
// # Comparison
//
// The test compares the status, the content type, the index header and every value in the body. It
// replaces random UUIDs, compares indexes by their order, and ignores the order of the lists that
// Consul itself returns in random order. Every other difference must match a rule in
// rules_test.go, and each rule must name a row of the tables of differences in
// docs/reference/consul.md. A long run fails if a rule is never needed.
package consuldiff
