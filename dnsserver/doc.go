// Package dnsserver, which may change in any release, answers DNS queries about services over UDP
// and TCP from a watched catalog. Queries never reach the store, except to subscribe to a name that
// a partial catalog lacks.
//
// Code belongs in this directory if it only reads the registry to answer or forward DNS queries.
//
// [Open] starts a [Server] that reads the catalog in Config.Source. Package answer decides the
// content of each answer. This package handles the transports, caches packed answers and rejects
// unsupported messages.
//
// # Fast and slow paths
//
// A plain query (one question of class IN and at most an OPT record with a cookie) is parsed in
// place. Its lower-case name and type select a packed answer, which is copied and patched with the
// ID, the flags, the client's spelling of the name and the OPT record. Address sets are cached
// whole, and shuffled or sampled for each query. This path does not allocate. Any other message is
// first unpacked by miekg/dns, and then either takes the same path or is rejected.
//
// Each loop has its own cache, so the cache needs no lock. An entry records the services that it
// was built from, and stays valid in later snapshots in which they are unchanged. Negative answers
// have a separate map, so that a flood of random names cannot evict the names in use. Both maps are
// bounded, and are emptied when full.
//
// # Partial catalogs
//
// If the catalog follows only some topics (catalog.FollowUsed), a query for a new name waits up to
// a second for its topics, outside the loop, and otherwise gets SERVFAIL (EDE 14). The number of
// waiting queries is bounded. Serving a cached answer counts as a use of its topics.
//
// Subscriptions to names that may not exist are limited to 50 per second, after a burst of 256.
// Past that rate, the server follows the list of services and subscribes only to names in it.
// Queries for new nodes and addresses then get SERVFAIL.
//
// # Forwarding and rate limiting
//
// Config.Forward lists upstream resolvers, which resolve names outside the zone and the external
// targets of CNAME records. Package forward sends those queries and caches the replies. Forwarded
// queries run outside the loop, and their number is bounded. Only clients in Config.Networks may
// use forwarding. Custom records can override forwarded names, so forwarding starts once they have
// loaded, or after 3 seconds if the cluster is unreachable.
//
// Other clients get at most RateLimit UDP replies per second for each /24 or /56, because a UDP
// source address can be spoofed to direct replies at a victim. Over the limit, every second query
// gets an empty reply with the TC bit. The client can then prove its address by using TCP or a
// server cookie (RFC 7873, RFC 9018).
//
// # Concurrency
//
// One goroutine serves each UDP socket. By default there are GOMAXPROCS sockets, which share the
// port through SO_REUSEPORT. A UDP query gets its own goroutine only if it is forwarded or waits
// for a topic. One goroutine accepts TCP connections, whose number is bounded, and one serves each
// connection. Open starts the goroutines, and Close stops them and waits. TCP connections share a
// few responders, whose locks are never held during I/O.
//
// # Invariants
//
//   - No message makes the server panic or exceed the size limit: 512 bytes without EDNS, the
//     client's size up to 1232 bytes with EDNS (8192 from loopback), and less than 64 KiB over TCP.
//   - The TC bit is set if an answer record did not fit. If more than 1232 bytes are allowed, it is
//     also set if the default limit on SRV or PTR records omitted one.
//   - A truncated SRV reply has the same records each time that a client asks the same server.
//   - The question is echoed byte for byte.
//   - Before the first sync, the server returns SERVFAIL (EDE 14), never a negative answer.
//   - While the store is unreachable, answers are marked stale (EDE 3, or 19 for NXDOMAIN). After
//     MaxStale the server returns SERVFAIL.
//
// # Rejected messages
//
// Responses (QR) are dropped. Opcodes other than QUERY get NOTIMP. Classes other than IN, zone
// transfers, signed messages and external names that are not forwarded (EDE 20) get REFUSED. EDNS
// versions above 0 get BADVERS. Multiple questions or OPT records get FORMERR.
package dnsserver
