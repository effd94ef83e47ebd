// Package records, which may change in any release, manages DNS names that are not services. They
// are stored below /skydns in the format that SkyDNS, CoreDNS and external-dns share: the key is
// the name's labels in reverse order, and the value is JSON.
//
//	/skydns/org/example/db/x1    {"host": "10.0.0.5", "port": 5432}
//
// [Set] and [Delete] change a name's records. A [Follower] keeps all records in memory as an
// immutable [Table], from which dnsserver/answer builds its answers. An invalid value is logged and
// skipped; the name's other records are still served.
//
// docs/guides/dns-records.md describes the rules for users.
package records
