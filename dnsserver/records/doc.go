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
// docs/guides/dns-records.md describes the rules for users. These rarer ones also differ from
// CoreDNS:
//
//   - A record with a targetstrip above 1 answers at its own name and up to its shortened target.
//     targetstrip never shortens a target to the apex, and removes at most one label outside a
//     zone. Shortened targets get no glue records.
//   - In SRV and MX targets, segments that are invalid in DNS are replaced, and keys that differ
//     only in case share a target.
//   - A CNAME must stand alone, so addresses hide a name's host names. But one value with a host
//     name and text is served as both CNAME and TXT.
package records
