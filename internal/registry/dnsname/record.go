package dnsname

import (
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/keyspace"
)

// RecordPrefix is the key prefix of the stored DNS records.
const RecordPrefix = keyspace.DNSRecords

// RecordKey returns the key of an absolute name. The name's records are at that key, or below it.
func RecordKey(name string) string {
	labels := strings.Split(strings.TrimSuffix(name, "."), ".")
	slices.Reverse(labels)
	return RecordPrefix + strings.Join(labels, "/")
}
