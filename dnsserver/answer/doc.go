// Package answer, which may change in any release, builds the answers to DNS questions about
// services. It provides a pure function from a catalog snapshot and a question to record sections,
// and packs those into a message of bounded size.
//
// # Names
//
// Z is the zone (muster.internal. by default). If a name has no namespace, "default" is used.
//
//	S[.ns].svc.Z                 A AAAA SRV  the service's healthy instances
//	_port._proto.S[.ns].svc.Z    SRV         the named port of those instances
//	T.tag.S[.ns].svc.Z           as S        instances with tag T; A.zone. selects locality A
//	I.S.ns.svc.Z                 A AAAA TXT  one instance; TXT holds its metadata
//	N.node.Z                     A AAAA TXT  a host's own address, or else its instances'
//	alias.Z                      as S        the service that has this alias
//	S.service.Z T.S.service.Z    as S        Consul's forms, which include its services without a port
//	_S._T.service.Z _S._T.Z      as S        Consul's SRV forms; _tcp selects all instances
//	HEX.addr.Z                   A AAAA      the address that HEX encodes
//	_services._dns-sd._udp.D     PTR         DNS-SD in domain D, which is Z or a service's name
//	_port._proto.D               PTR         instances with that port; the targets have SRV and TXT
//	X.D.dc.Z                     as X        any name above, in data centre D only
//	X.service.D.Z N.node.D.Z     as X        the same in Consul's forms
//	Z                            SOA NS      the SOA serial is the catalog's revision
//	ns.dns.Z                     A AAAA      this server
//	dns-version.Z                TXT         version of the Kubernetes schema
//	in-addr.arpa, ip6.arpa       PTR         the instances at an address
//
// The prefixes of S can be combined: _http._tcp.v2.tag.eu-1.zone.web.svc.Z.
//
// T, A and N may contain dots. In Consul's forms, ANY returns addresses. _S._T.Z and HEX.addr.Z
// apply only if no alias, DNS-SD answer or stored record has the name.
//
// In Consul's forms, a tag may also contain _, +, : and =, and _udp selects all instances unless it
// is a tag. A service in Consul's format without a port gets port 0. Such an instance prevents
// failover while it is healthy, and is never a failover target. Elsewhere, ANY gets the placeholder
// of RFC 8482. The SOA serial has the revision's low 32 bits, and can decrease after a restore.
//
// The SRV records of a name without a port have each instance's registry.Instance.DefaultEndpoint.
// If an instance has both TCP and UDP ports, _S._tcp and _S._udp choose among those of their
// protocol. Unequal weights are scaled, because HAProxy divides them by 256.
//
// A negative answer about a service is cached no longer than the service's records, or for a second
// if it has no instances and no TTL of its own, so that clients soon find a restarted sidecar. A
// reverse lookup returns the instance's name if exactly one has the address, and otherwise the
// host's (see [Zone.BuildReverse]).
//
// Names such as svc.Z, ns.svc.Z, _proto.S.ns.svc.Z and dns.Z are empty non-terminals. They get
// NODATA, because NXDOMAIN would deny the names below them (RFC 8020). A service without healthy
// instances also gets NODATA unless its policy says otherwise, and so does a type that a name lacks
// (musl gives up on a name whose AAAA query returns NXDOMAIN).
//
// svc.Z, service.Z, node.Z and dc.Z each have their own SOA, because a resolver that delegates only
// one of them to this server rejects negative answers that carry the SOA of Z.
//
// A name without a data centre follows the service's failover policy (catalog.Snapshot.Route).
// Instance names never fail over.
//
// If both a service S in the default namespace and a namespace S exist, S.svc.Z is the service.
//
// An endpoint's address may be a host name. An A or AAAA question then gets a CNAME, which is
// followed inside the zone (at most 8 steps, without loops), and an SRV record points at the host
// itself. A service's external name is treated the same way. A CNAME cannot share its name with
// addresses, so a service that has both returns only the addresses. For the same reason, _S._T has
// no CNAME: a resolver that asks for its address first would never see the SRV records.
//
// Question.Stored provides names that are not services. They are used inside Z when the registry
// has no answer, and outside Z when [IsStored] returns true.
//
// # Partial snapshots
//
// A partial snapshot (see catalog.FollowUsed) gives the same answer as a whole one, or SERVFAIL
// with Answer.Missing set to the topics that it lacks. A name below a service needs that service, a
// node's name needs the node, and a reverse name needs the address. DNS-SD in Z needs the list of
// services and enough services to fill the answer. Parent names, names that cannot be valid, and
// names in a namespace that does not exist need no topic. A filtered snapshot cannot tell
// that an alias or a namespace does not exist, so such names get SERVFAIL without Missing.
//
// # From snapshot to message
//
//   - [Zone.Build] returns an [Answer]: all records for the question in a fixed order, with their
//     weights, the sample size and the services that they depend on.
//   - A [Sampler] draws from the Answer: up to Max records, by priority and then by weight.
//   - [Answer.Pack] writes the drawn records within a size limit. It silently drops additional
//     records first. If it must also drop answer records, the message is truncated.
//
// # Concurrency and invariants
//
// A Zone is immutable. An Answer or Sampler is not safe for concurrent use. Packing modifies the
// records' headers, so Build creates new records on every call.
//
// Equal snapshots and questions give equal answers on every node. A message is truncated if and
// only if a drawn record was omitted.
//
// # Unsupported names
//
// The caller must not pass a name that is neither in the zone (see [Zone.Contains]) nor stored.
// Labels with a placeholder match nothing. Consul's names for prepared queries, the service mesh,
// namespaces and partitions are not supported, and get NXDOMAIN like any unknown name.
package answer
