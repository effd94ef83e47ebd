// Package balance distributes HTTP and gRPC requests among the instances of a service.
//
//	b, err := balance.Open(ctx, balance.Config{Client: client})
//	defer b.Close()
//
//	web := &http.Client{Transport: b.Transport(nil)}
//	r, err := web.Get("http://web.svc.muster.internal/")
//
//	conn, err := grpc.NewClient("muster:///web?port=grpc&tag=v2", append(b.GRPC(), credentials)...)
//
// [Lookup] returns the addresses of healthy instances once, without a Balancer.
//
// # Names and ports
//
// A URL's host is any DNS name of a service or an instance, but no resolver is queried. Examples
// are web.shop.svc.muster.internal, v2.tag.web.svc…, eu-1.zone.web.svc…, v2.web.service… and
// aliases. Other requests pass through unchanged: those for other hosts, custom DNS records and
// external names, for Consul's names of services without ports, and URLs with a port number.
//
// A request goes to the instance's port that is named after the URL's scheme, or else to its
// unnamed port. If no instance that has finished starting has either, it goes to the instance's only
// port, but never to one named after the other scheme. A gRPC call goes to the instance's port named
// grpc, or else to its first TCP port, where metrics and admin come last. _admin._tcp.web.svc… and
// web?port=admin select exactly that port.
//
// # Choosing an instance
//
// Serving instances with the lowest priority are used first. Among those, the balancer prefers the
// local zone, then the local region. When more than 2/7 of a zone or region is unhealthy, some of
// its traffic goes to more distant instances. A policy makes the final choice. It is taken from the
// target, the service or Config, whichever is the first to set one:
//
//   - p2c, the default: the better of two random instances, by latency and outstanding requests.
//     Latencies that differ by less than half, plus 2 ms, count as equal.
//   - rr, wrr: round robin and weighted round robin.
//   - random: weighted random choice.
//   - least: the fewest outstanding requests.
//   - ring, maglev: consistent hashing of the key set by [WithKey]. The hash covers the port, so a
//     key can select different instances for two ports of a service.
//
// An instance that fails five times in a row is ejected for 10 s, and for longer each time, unless
// half of the instances are already ejected. One that refuses connections is tried again every
// second. A new instance ramps up to its full share over 10 s.
//
// Failures are connection errors, time-outs, the HTTP statuses 502 to 504, and gRPC's Unavailable.
// A request that the caller cancels is neither a failure nor a success, and neither is one whose
// deadline was shorter than the fastest response so far. Time-outs eject no instance while all the
// others are failing too.
//
// # Restarts
//
// An instance that restarts at its address counts as new: it loses its ejection and latency, and
// gRPC connects to it at once. If its predecessor never succeeded, the count of failures in a row
// goes on.
//
// A crash loop is three processes that have each failed a request and served for less than 10 s.
// From then on, a process gets traffic only once it has stayed up twice as long as its predecessors:
// at least 3 s, and at most 10 s. If its record has no start time, it is also tried after 10 s, and
// after twice as long each time.
//
// The balancer recognizes a restart by the record's start time, which [discovery.Announce] sets, as
// does a sidecar that restarts with its command. An agent's record outlasts the process, so there the
// sign is that critical checks pass again. A record without a start time needs a new lease. Neither
// the health that a process reports nor a restart of its agent ends an ejection. A ttl check with
// its own ID is an exception, because the record does not distinguish it from a probe.
//
// # gRPC connections
//
// A channel connects to every serving instance. If a call's priority or hash key selects one that
// is still connecting, the call waits for up to 1.5 s and at most half of its remaining time, and
// then goes to the next choice. Later calls skip that instance until it is connected, unless they
// can wait more than twice as long. Among equals, even in different zones, a call takes a ready
// connection. It never waits for one that has failed, or whose server fails the health check that
// the service config asks for with healthCheckConfig.
//
// # Other data centres
//
// web.svc.eu.dc.muster.internal and muster:///web?dc=eu use only the linked data centre eu. Other
// names follow the service's failover policy, which sends elsewhere only the share of requests that
// the local data centre cannot take (see catalog.Snapshot.Route). After a failed connection, a data
// centre is tried last for a minute. Remote replicas are loaded when a target first needs them.
//
// # Failures
//
//   - If the store is unreachable, the last known instances are used. [Balancer.Staleness] returns
//     their age.
//   - If a connection fails, an HTTP request is sent to another instance. A request that may have
//     been received is retried only if it has a safe method or an Idempotency-Key header. Once
//     its body has been read, it also needs GetBody. gRPC retries follow the service config.
//   - If no instance is serving, the error is [ErrNoInstance].
//   - If the client may not read the registry, HTTP requests fail with sdk.ErrPermissionDenied or
//     sdk.ErrUnauthenticated, and gRPC calls with that error's text. The balancer keeps trying.
//   - Under catalog.FollowUsed, a request for a service that is not followed yet waits up to 5 s
//     for it. If the service cannot be fetched, the error is [ErrNotFollowed].
//
// # Cost
//
// By default, a Balancer caches the whole registry, at about 1 KiB per instance, so use one per
// process. Requests cause no calls to the store. If Config.Follow is catalog.FollowUsed, it caches
// only the services that it is asked for and those in Config.Services, and the first request for a
// service subscribes to it. A Balancer is safe for concurrent use.
package balance
