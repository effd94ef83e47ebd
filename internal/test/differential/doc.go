// Package differential gives a real etcd v3.7 and the real muster program the
// same requests and wants the same answers: responses field by field, errors by
// code and text, and what every watcher is told, event by event.
//
// There is nothing here but tests. make differential builds both programs
// (etcd's server is a module of its own, internal/bench/etcdserver) and runs
//
//	make differential TIME=5m SEED=7
//
// With ARGS=-members=3 Muster is a cluster of which each request goes to the next
// member, once that has caught up: forwarded or not, the answer is to be the same.
//
// A failing tree is shrunk and printed with the command that shows it again,
// make differential SEED=7 ARGS=-tree=123. make test has no etcd: there the
// program is held against what etcd 3.7.3 answered when make differential-record
// was run (testdata/etcd-3.7.3.txt).
//
// make differential-snapshots takes users, roles and leases by snapshot from each etcd since 3.5 to Muster and back, and keeps
// what etcd saved for make test.
//
// # How it works
//
//   - A Program is a list of requests in which revisions and leases may be symbols
//     (now-3, compacted+1, lease#0), so that it means the same on any store and
//     still means something when the shrinker leaves steps out.
//   - generate makes one from a seed: trees of txns, ranges with every field, leases,
//     watches on two streams, compactions; some requests are mangled on the wire.
//     scripts are written by hand, for what would spoil a store for those after it.
//   - run takes a program through one server over plain gRPC (no client library that
//     could hide anything) and gives a transcript as text. Ids of clusters, members
//     and chosen leases, terms, ports, sizes of databases and the seconds that have
//     passed are taken out, and so is what a pair says to clients of v2 alone; the
//     order of LeaseLeases and of a lease's keys, which etcd leaves to chance, too.
//     How events are spread over responses is the
//     server's business, but no revision may be in two of them.
//   - A model, core/spec, answers what etcd is asked as well and has to agree: it
//     is what the simulator and the machine's tests judge by.
//   - compare wants two transcripts to be equal but for the differences below. A run
//     fails if one of those never shows.
//
// What is read from history, and prev_kv, depend in etcd on who is faster: before
// a watcher is canceled and before a compaction the run waits until all have heard
// everything. A tree with leases that could run out is not counted if it took long.
//
// # Where Muster answers otherwise, and why
//
//	text of malformed messages               what can't be decoded is Internal in both; the rest of the text is the decoder's
//	keys_only leaves out values alone        etcd 3.7 leaves out leases as well, unless it sorts by value; up to 3.6 it told them,
//	                                         and clients know by them which locks are held
//	sorted before it is cut                  with a sort target but no order etcd takes the first keys up to the limit
//	                                         (and one more), sorts those and drops one: neither a page nor the smallest
//	a stream is never sorted                 RangeStream with a sort target but no order is refused, and clients fall back to Range: etcd
//	                                         sorts each part by itself, goes on after its last key and so leaves some out. A stream goes on for
//	                                         a minute after its revision is compacted, and then fails with the compaction error
//	the size limit is the request's own      etcd adds what it wraps the request in, some 20 bytes
//	hash of a negative revision              HashKV means now by it, as Range does; etcd hashes nothing
//	hashes from before a compaction          etcd keeps the last ten and gives those for revisions that are compacted, with
//	                                         another hash than it has for the same revision after a restart
//	declared codes                           "re-configuration failed due to not enough started members" (and "too many
//	                                         requests") reach clients as Unknown from etcd, by a slip in its table; so does all
//	                                         that its lock and election services refuse
//
// The JSON gateway is held against its own record (testdata/gateway-etcd-3.7.3.txt), which has every route. There, a stream
// with a bad token is refused at once, a WebSocket takes no token from a cookie, and the lock service's refusals have the codes that keys have.
//
// Not compared, because etcd doesn't stand it or time decides:
//
//   - a downgrade that is enabled: here the cluster keeps its version;
//   - a put with ignore_value after a delete "from key on" of that key in one txn: etcd crashes;
//   - HashKV after a delete "from key on" and a put in one txn: if the txn deleted
//     the key first, etcd's index forgets the new version in a compaction at that
//     very revision, hashes as if it had, and crashes at the next look at the key;
//   - the removal of the last voter: etcd crashes;
//   - a txn that only compares, which etcd may answer stale;
//   - a put for which there is no space, which etcd carries out although it
//     answers that it hasn't;
//   - the NOSPACE alarm, which in etcd stays until it is disarmed: here it ends by itself
//     once an eighth of the quota is free, and is told for a minute at least;
//   - the id of a cluster that one member founds alone, which etcd derives from its
//     flags: here it is random, so that two such clusters are never taken for one;
//   - txns that cost far more than they are long: with nested ones a txn may have 100
//     times --max-txn-ops comparisons and operations, three times as many as that
//     setting of them with a range end, and no further reads once those that overlap
//     come to more than all data (64 MiB at least);
//   - more than 100,000 users or roles, 1,000 roles of a user or 10,000 permissions of
//     a role, which are refused;
//   - our own alarm SUSPECT is told by `muster ctl alarm list` alone: etcd's clients
//     take any alarm for an ill member;
//   - reads under a CORRUPT alarm, which etcd answers; here they are refused until
//     a majority of the members agrees, which in a cluster of one it soon does;
//   - progress notifications of a stream on which compaction has canceled a
//     watcher: etcd falls silent until the client confirms.
//
// If a tree ends etcd, the run goes on with new servers. Both lists are in docs/reference/etcd-api.md, too, which is made from them.
package differential
