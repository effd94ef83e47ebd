package records

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// Prefix begins the keys of all records.
const Prefix = "/skydns/"

// maxText bounds a TXT record's text, and maxValue a stored value.
const (
	maxText  = 4000
	maxValue = 32 << 10
)

// Record is one stored value.
type Record struct {
	// Key is where it is stored.
	Key string `json:"-"`
	// Type is set by [Set] alone. A record with a type answers only that type, and only at its owner. One without follows SkyDNS's rules.
	Type string `json:"type,omitempty"`
	// Host is an address or a name.
	Host string `json:"host,omitempty"`
	// Port is -1 for a record that stays out of SRV answers.
	Port     int    `json:"port,omitempty"`
	Priority uint16 `json:"priority,omitempty"`
	Weight   uint16 `json:"weight,omitempty"`
	Text     string `json:"text,omitempty"`
	// Mail makes the host a mail exchanger.
	Mail bool   `json:"mail,omitempty"`
	TTL  uint32 `json:"ttl,omitempty"`
	// TargetStrip counts the last parts of the key that aren't part of the name of an SRV or MX
	// target. At most one is left out of the owner's name.
	TargetStrip uint8 `json:"targetstrip,omitempty"`
	// Group hides deeper records of other groups.
	Group string `json:"group,omitempty"`
	// CreateRevision is the revision at which the key was created. Only a [Follower] sets it.
	CreateRevision int64 `json:"-"`
}

// IsRecord reports whether a key below Prefix is meant as a record. SkyDNS's settings and the directories of etcd's v2 API aren't.
func IsRecord(key string) bool { return key != Prefix+"config" && !strings.HasSuffix(key, "/") }

// Decode reads a stored record.
func Decode(key string, value []byte) (*Record, error) {
	r := &Record{Key: key}
	if len(value) > maxValue || json.Unmarshal(value, r) != nil {
		return nil, errors.New(`the value is not JSON such as {"host": "10.0.0.5", "port": 80}`)
	}
	if _, err := absolute(r.Owner()); err != nil {
		return nil, err
	}
	switch {
	case r.Owner() != strings.ToLower(r.Owner()):
		return nil, errors.New("the key has capital letters, and names are looked up in small ones")
	case r.Host == "" && r.Text == "":
		return nil, errors.New("the value has neither host nor text")
	case len(r.Text) > maxText:
		return nil, fmt.Errorf("the text is longer than %d bytes", maxText)
	case r.Port < -1 || r.Port > 65535:
		return nil, fmt.Errorf("%d is not a port", r.Port)
	}
	if !r.Addr().IsValid() && r.Host != "" {
		var err error
		if r.Host, err = absolute(r.Host); err != nil {
			return nil, err
		}
	}
	return r, nil
}

// Addr is the host's address. It is not valid if the host is a name.
func (r *Record) Addr() netip.Addr {
	addr, _ := netip.ParseAddr(r.Host)
	return addr.Unmap()
}

// Owner is the absolute name that the record belongs to: that of its key or, with TargetStrip, of
// the key's directory. A value can't move a record out of the prefix that its writer was granted.
func (r *Record) Owner() string {
	labels := strings.Split(strings.TrimPrefix(r.Key, Prefix), "/")
	labels = labels[:max(1, len(labels)-min(1, int(r.TargetStrip)))]
	slices.Reverse(labels)
	return strings.Join(labels, ".") + "."
}

// Zone is the zone that the record is a name server of, or "". SkyDNS keeps name servers at and below ns.dns.ZONE.
func (r *Record) Zone() string {
	_, zone, _ := strings.Cut("."+r.Owner(), "."+nameServers)
	return zone
}

const nameServers = "ns.dns."

// path is the key of an absolute name.
func path(name string) string {
	labels := strings.Split(strings.TrimSuffix(name, "."), ".")
	slices.Reverse(labels)
	return Prefix + strings.Join(labels, "/")
}

// absolute checks a name and returns it in small letters with a final dot.
func absolute(name string) (string, error) {
	bare := strings.ToLower(strings.TrimSuffix(name, "."))
	if len(bare) > 253 {
		return "", fmt.Errorf("the name has %d characters, and DNS allows 253", len(bare))
	}
	for label := range strings.SplitSeq(bare, ".") {
		if label == "*" {
			return "", fmt.Errorf("%q: wildcard names are not supported", name)
		}
		if len(label) == 0 || len(label) > 63 || strings.Trim(label, "abcdefghijklmnopqrstuvwxyz0123456789-_") != "" {
			return "", fmt.Errorf("%q is not a DNS name: write up to 63 letters, digits, hyphens or underscores between dots", name)
		}
	}
	return bare + ".", nil
}
