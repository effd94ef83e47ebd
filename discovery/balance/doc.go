// Package balance sends each request of a program to one of the instances of a service.
//
//	b, err := balance.Open(ctx, balance.Config{Client: client})
//	defer b.Close()
//
//	web := &http.Client{Transport: b.Transport(nil)}
//	r, err := web.Get("http://web.svc.muster.internal/")
//
//	conn, err := grpc.NewClient("muster:///web?port=grpc&tag=v2", append(b.GRPC(), credentials)...)
//
// Names are those of DNS and no resolver is asked: web.svc.muster.internal, web.shop.svc… in namespace shop, v2.tag.web.svc… for
// a tag, _admin._tcp.web.svc… for a port that isn't named as the URL's scheme. Other hosts are reached as ever.
//
// [Lookup] returns the addresses of healthy instances once, and needs no Balancer.
//
// # Which instance
//
// Of those that serve: the lowest priority first; then those in the program's own zone, then its region, as far as they are
// well there (when more than 2 of 7 aren't, the missing share goes further); among these the service's policy chooses, or what
// the target or Config names:
//
//   - p2c, the default: the better of two random ones, by latency and outstanding requests.
//   - rr, wrr: in turn; wrr by weight. random: at random, by weight. least: fewest outstanding requests.
//   - ring, maglev: the same one for the same key (see [WithKey]) for as long as it is there.
//
// An instance that fails five times in a row gets nothing for 10 s, longer each time, unless half of them failed already.
// One that is new gets its share little by little over 10 s.
//
// # Other data centres
//
// web.svc.eu.dc.muster.internal and muster:///web?dc=eu go to the linked data centre eu only. Other names follow the service's failover
// policy: only the share of requests that the own data centre can't take goes elsewhere (see catalog.Snapshot.Route). After one failed
// connection a data centre comes last for a minute. The copies are read from when the first target needs them.
//
// # When something fails
//
//   - The store is out of reach: the last known instances are used. [Balancer.Staleness] returns their age.
//   - No connection to an instance: an HTTP request goes to another. One that may have been heard is repeated only if its method
//     is idempotent or it has an Idempotency-Key. gRPC does as the service config of its client says.
//   - Nobody serves: [ErrNoInstance].
//
// # Cost
//
// A Balancer follows the whole registry, about 2 KiB an instance: have one a process. A request costs no call to the store.
//
// # Concurrency
//
// All may be used from any goroutine.
package balance
