package records

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/dnsname"
)

// Prefix is the key prefix of all records.
const Prefix = dnsname.RecordPrefix

// maxText bounds a TXT record's text, and maxValue a stored value.
const (
	maxText  = 4000
	maxValue = 32 << 10
)

// maxKey bounds the part of a key that forms the owner name. Each answer derives that name again.
const maxKey = 512

// A Record is one stored DNS record.
type Record struct {
	// Key is the record's key in the store.
	Key string `json:"-"`
	// Type is set only by [Set]. A record with a Type is returned only for queries that match both
	// that type and the record's exact owner name. A record without a Type follows SkyDNS's rules.
	Type string `json:"type,omitempty"`
	// Host is an address or a name.
	Host string `json:"host,omitempty"`
	// Port is the SRV port. The value -1 excludes the record from SRV answers.
	Port     int    `json:"port,omitempty"`
	Priority uint16 `json:"priority,omitempty"`
	Weight   uint16 `json:"weight,omitempty"`
	Text     string `json:"text,omitempty"`
	// Mail marks Host as a mail exchanger, for MX answers.
	Mail bool   `json:"mail,omitempty"`
	TTL  uint32 `json:"ttl,omitempty"`
	// TargetStrip is the number of trailing key segments to omit when the name of an SRV or MX
	// target is built from the key. It also shortens the record's owner name, but by one segment at
	// most. The record does not answer for names above that target.
	TargetStrip uint8 `json:"targetstrip,omitempty"`
	// Group names the record's group. It filters answers: if the records closest to the queried
	// name all belong to one group, the answer omits deeper records that belong to other groups.
	Group string `json:"group,omitempty"`
	// CreateRevision is the revision at which the key was created. Only a [Follower] sets it.
	CreateRevision int64 `json:"-"`
}

// IsRecord reports whether a key below Prefix is meant to hold a DNS record. The other keys there
// hold SkyDNS's settings or mark v2 directories. As in CoreDNS, a key that ends in a slash still
// holds a record if [Decode] accepts its value.
func IsRecord(key string) bool { return key != Prefix+"config" && !strings.HasSuffix(key, "/") }

// Decode parses and validates a stored record.
func Decode(key string, value []byte) (*Record, error) {
	r := &Record{Key: key}
	if key == Prefix+"config" {
		return nil, errors.New("the key is reserved for SkyDNS's settings")
	}
	if len(value) > maxValue || json.Unmarshal(value, r) != nil {
		return nil, errors.New(`the value is not JSON such as {"host": "10.0.0.5", "port": 80}`)
	}
	size := len(key)
	if r.TargetStrip > 0 {
		size = strings.LastIndexByte(key, '/')
	}
	if size > maxKey {
		return nil, fmt.Errorf("the key is longer than %d bytes", maxKey)
	}
	if _, err := canonicalName(r.Owner()); err != nil {
		return nil, err
	}
	switch {
	case r.Owner() != strings.ToLower(r.Owner()):
		return nil, errors.New("the key's domain has capital letters, but names are looked up in lower case")
	case r.Host == "" && r.Text == "":
		return nil, errors.New("the JSON value has neither a host field nor a text field")
	case len(r.Text) > maxText:
		return nil, fmt.Errorf("the text is longer than %d bytes", maxText)
	case r.Port < -1 || r.Port > 65535:
		return nil, fmt.Errorf("%d is not a port", r.Port)
	}
	if !r.Addr().IsValid() && r.Host != "" {
		var err error
		if r.Host, err = canonicalName(r.Host); err != nil {
			return nil, err
		}
	}
	return r, nil
}

// Addr returns Host as an IP address, or the zero Addr if Host is a name.
func (r *Record) Addr() netip.Addr {
	addr, _ := netip.ParseAddr(r.Host)
	return addr.Unmap()
}

// Owner returns the absolute name that the record belongs to. The name is derived from the key. If
// TargetStrip is set, the key's last segment is left out. At most one segment is left out, so that
// users cannot create records for names outside the key prefixes that they may write.
//
// Below a domain of two labels, a key's segments are free text, as in CoreDNS. A segment that is
// not valid in a DNS name is replaced with a label derived from it.
func (r *Record) Owner() string {
	name, _ := r.owner()
	return name
}

// owner is like Owner, and also reports whether the key spells the name exactly.
func (r *Record) owner() (name string, exact bool) {
	labels := strings.Split(strings.TrimPrefix(r.Key, Prefix), "/")
	if r.TargetStrip > 0 || labels[len(labels)-1] == "" {
		labels = labels[:max(1, len(labels)-1)]
	}
	exact = true
	for i := 2; i < len(labels); i++ {
		if label := labelOf(labels[i], i == len(labels)-1); label != labels[i] {
			labels[i], exact = label, false
		}
	}
	slices.Reverse(labels)
	return strings.Join(labels, ".") + ".", exact
}

// labelOf returns the part of a DNS name that stands for a key's segment. Only the last segment is
// simply converted to lower case. Elsewhere, that would place the record below another key's name.
func labelOf(segment string, last bool) string {
	name, err := canonicalName(segment + ".")
	if name = strings.TrimSuffix(name, "."); err == nil && (last || name == segment) {
		return name
	}
	if segment == "*" {
		return segment // for Decode to reject
	}
	// The slash makes Label add a hash in every case.
	return registry.Label(segment + "/")
}

// Zone returns ZONE if the record is a name server, stored at or below ns.dns.ZONE, or else "".
func (r *Record) Zone() string {
	_, zone, _ := strings.Cut("."+r.Owner(), "."+nameServers)
	return zone
}

const nameServers = "ns.dns."

// canonicalName validates name and returns it in lower case with a trailing dot.
func canonicalName(name string) (string, error) {
	bare := strings.ToLower(strings.TrimSuffix(name, "."))
	if len(bare) > 253 {
		return "", fmt.Errorf("the name has %d characters, but DNS allows at most 253", len(bare))
	}
	for label := range strings.SplitSeq(bare, ".") {
		if label == "*" {
			return "", fmt.Errorf("%q: wildcard names are not supported", name)
		}
		if len(label) == 0 || len(label) > 63 || strings.Trim(label, "abcdefghijklmnopqrstuvwxyz0123456789-_") != "" {
			return "", fmt.Errorf("%q is not a DNS name: use 1 to 63 letters, digits, hyphens or underscores between dots", name)
		}
	}
	return bare + ".", nil
}
