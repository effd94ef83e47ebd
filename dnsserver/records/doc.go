// Package records keeps the DNS names that aren't services. They are stored below /skydns in the format that SkyDNS, CoreDNS and
// external-dns share: the key is the name's labels in reverse, and the value is JSON.
//
//	/skydns/org/example/db/x1    {"host": "10.0.0.5", "port": 5432}
//
// [Set] and [Delete] change a name's records. A [Follower] keeps all records in memory as an immutable [Table], from which
// dnsserver/answer builds its answers. A value that is no record is logged and skipped; the name's other records are still answered.
//
// docs/guides/dns-records.md has the rules that users see.
package records
