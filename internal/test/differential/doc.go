// Package differential sends the same requests to etcd v3.7 and to the muster binary and requires
// the same results. It compares responses field by field, errors by code and text, and each
// watcher's events one by one.
//
// The package contains only tests. This command builds both servers (etcd's is a separate module,
// cmd/musterlab/etcdserver) and runs them:
//
//	make differential TIME=5m SEED=7
//
// With ARGS=-members=3, Muster runs as a cluster, and each request goes to the next member once
// that member has caught up. Forwarding a request must not change its response.
//
// A failing program is shrunk and printed with the command that reproduces it, such as
// make differential SEED=7 ARGS=-tree=123. make test ALL=1 does not run etcd. It compares Muster with the
// responses of etcd 3.7.3 that make differential-record saved in testdata/etcd-3.7.3.txt.
//
// make differential-snapshots moves users, roles and leases by snapshot from each etcd release
// since 3.5 to Muster and back. It saves etcd's snapshots for make test ALL=1.
//
// # How it works
//
//   - A Program is a list of requests in which revisions and leases may be symbolic (now-3,
//     compacted+1, lease#0). It therefore has the same meaning on any store, and stays valid when
//     the shrinker removes steps.
//   - generate builds a Program from a seed: nested transactions, ranges with every field, leases,
//     watches on two streams, and compactions. Some requests are corrupted on the wire. Fixed
//     scripts cover requests that would make a store unusable for later programs.
//   - run executes a Program on one server and returns a text transcript. It uses plain gRPC,
//     because a client library could hide differences. The transcript omits cluster, member and
//     server-chosen lease IDs, terms, ports, database sizes, elapsed time and v2-only metadata. It
//     ignores the order of LeaseLeases and of a lease's keys, which is random in etcd. A server may
//     batch events as it likes, but must not split a revision across responses.
//   - The model in core/spec executes the same requests and must agree with etcd, because the
//     simulator and the state machine's tests use it as their reference.
//   - compare requires two transcripts to be equal except for the differences below. A run fails if
//     a listed difference never occurs.
//
// In etcd, reads from history and prev_kv are subject to races. The run therefore waits until all
// watchers have received all events before it cancels a watcher or compacts. A program whose leases
// could expire is discarded if it ran too long. If a program crashes etcd, the run continues with
// new servers.
//
// docs/reference/etcd-api.md is generated from the two lists below.
//
// # Known differences
//
//	text of malformed messages           A message that cannot be decoded fails with Internal in
//	                                     both servers, but the error text differs.
//	keys_only leaves out values alone    Muster omits only the values, as etcd did up to 3.6. etcd
//	                                     3.7 also omits lease IDs unless it sorts by value, but some
//	                                     clients need them to see which locks are held.
//	sorted before it is cut              With a sort target but no sort order, Muster sorts all keys
//	                                     and then applies the limit. etcd sorts only the first
//	                                     limit+1 keys and drops one.
//	a stream is never sorted             Muster rejects a request with a sort target but no sort
//	                                     order, so clients fall back to Range. etcd sorts each chunk
//	                                     separately and skips some keys. In Muster, a stream
//	                                     continues for a minute after its revision is compacted, and
//	                                     then fails with the compaction error.
//	the size limit is the request's own  The request size limit applies to the request alone. etcd
//	                                     also counts about 20 bytes of internal framing.
//	hash of a negative revision          A negative revision means the current revision, as it does
//	                                     for Range. etcd hashes no keys.
//	hashes from before a compaction      Muster does not keep hashes from before a compaction. etcd
//	                                     caches the last ten, which can differ from the hashes that
//	                                     it reports for the same revisions after a restart.
//	declared codes                       The errors "re-configuration failed due to not enough
//	                                     started members" and "too many requests" have the gRPC
//	                                     codes that etcd's API declares, and lock and election
//	                                     errors have specific codes. etcd returns Unknown for all of
//	                                     these.
//
// The JSON gateway is compared with its own recording, testdata/gateway-etcd-3.7.3.txt, which
// covers every route. Unlike etcd, Muster rejects a stream with an invalid token immediately, does
// not read a WebSocket's token from a cookie, and uses the KV service's codes for lock errors.
//
// Not compared, because the case crashes etcd, depends on timing or differs by design:
//
//   - Enabling a downgrade does not change the version of a Muster cluster.
//   - etcd crashes if one transaction deletes a key with an open-ended range and then puts it with
//     ignore_value.
//   - If one transaction deletes a key with an open-ended range and then puts it, a compaction at
//     that revision drops the new version from etcd's index. etcd's HashKV then omits the version,
//     and etcd crashes on the next access to the key.
//   - etcd crashes when its last voter is removed.
//   - A write that waits in vain for a leader fails with "no leader", so its caller knows that it had
//     no effect. etcd answers "request timed out".
//   - etcd may return a stale result for a transaction that contains only comparisons.
//   - etcd applies a put that exceeds the quota, although it returns an error.
//   - In etcd, a NOSPACE alarm stays until it is disarmed. Muster clears it once an eighth of the
//     quota is free, but reports it for at least a minute.
//   - etcd derives the ID of a new single-member cluster from its flags. Muster chooses a random
//     ID, so that two such clusters cannot be confused.
//   - Muster limits the cost of a transaction. Including nested transactions, it may have 100 times
//     --max-txn-ops comparisons and operations, of which 3 times --max-txn-ops may have a range
//     end. Overlapping reads are limited to the size of all data, or 64 MiB if that is larger.
//   - Muster allows at most 100,000 users, 100,000 roles, 1,000 roles per user and 10,000
//     permissions per role.
//   - Only `muster ctl alarm list` reports Muster's SUSPECT alarm, because etcd clients treat any
//     alarm as an unhealthy member.
//   - etcd serves reads during a CORRUPT alarm. Muster rejects them until a majority of members
//     agree on the data, which happens quickly in a single-member cluster.
//   - After compaction cancels a watcher, etcd sends no progress notifications on that stream until
//     the client confirms the cancellation.
package differential
