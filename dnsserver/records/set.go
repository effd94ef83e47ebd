package records

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/internal/registry/dnsname"
	"github.com/musterhq/muster/sdk"
)

// maxSet is the maximum number of values per name and type. They are replaced in one transaction.
const maxSet = 64

// ErrInvalid is wrapped by errors that report an invalid name, type or value.
var ErrInvalid = errors.New("invalid record")

// examples maps each supported type to an example value.
var examples = map[string]string{
	"A": "10.0.0.5", "AAAA": "2001:db8::5", "CNAME": "db.example.org", "PTR": "db.example.org", "TXT": "'any text'",
	"MX": "'10 mail.example.org'", "SRV": "'10 100 5432 db.example.org'", "NS": "10.0.0.1, the address of a Muster DNS server",
}

// A set identifies the records of one name and type. Their keys consist of set.prefix and a
// two-digit index.
type set struct{ owner, rrtype string }

func newSet(name, rrtype string) (set, error) {
	s := set{rrtype: strings.ToUpper(rrtype)}
	if examples[s.rrtype] == "" {
		return s, fmt.Errorf("%w: type %q is not supported: use A, AAAA, CNAME, MX, NS, PTR, SRV or TXT", ErrInvalid, rrtype)
	}
	if _, err := netip.ParseAddr(name); err == nil && s.rrtype == "PTR" {
		name, _ = dns.ReverseAddr(name)
	}
	if s.rrtype == "NS" {
		name = nameServers + name
	}
	var err error
	if s.owner, err = canonicalName(name); err != nil {
		return s, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	if strings.Count(s.owner, ".") < 2 {
		return s, fmt.Errorf("%w: specify the fully qualified name, such as %smuster.internal", ErrInvalid, s.owner)
	}
	return s, nil
}

// namePrefix returns the key prefix of all record sets for the name s.owner, whatever their type.
// Labels cannot contain '@', so no other name has keys with this prefix.
func (s set) namePrefix() string { return dnsname.RecordKey(s.owner) + "/@" }
func (s set) prefix() string     { return s.namePrefix() + strings.ToLower(s.rrtype) + "-" }
func (s set) key(i int) string   { return fmt.Sprintf("%s%02d", s.prefix(), i) }

// encode converts a value in zone file syntax to its stored form.
func (s set) encode(value string, ttl uint32) ([]byte, error) {
	r := Record{Type: s.rrtype, TTL: ttl, TargetStrip: 1, Mail: s.rrtype == "MX"}
	var port uint16
	numbers := map[string][]*uint16{"MX": {&r.Priority}, "SRV": {&r.Priority, &r.Weight, &port}}[s.rrtype]
	words := strings.Fields(value)
	ok := len(words) == len(numbers)+1
	for i := 0; ok && i < len(numbers); i++ {
		n, err := strconv.ParseUint(words[i], 10, 16)
		*numbers[i], ok = uint16(n), err == nil
	}
	if ok {
		r.Host, r.Port = words[len(numbers)], int(port)
	}
	switch addr := r.Addr(); s.rrtype {
	case "TXT":
		r.Host, r.Text, ok = "", value, value != ""
	case "A":
		ok = addr.Is4()
	case "AAAA":
		ok = addr.Is6()
	case "NS":
		ok = addr.IsValid()
	default:
		ok = ok && !addr.IsValid()
	}
	if !ok {
		return nil, fmt.Errorf("%w: %q is not a value of type %s: use a value such as %s", ErrInvalid, value, s.rrtype, examples[s.rrtype])
	}
	stored, err := json.Marshal(r)
	if err == nil {
		_, err = Decode(s.key(0), stored)
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	return stored, nil
}

// Encode validates the arguments of [Set], and returns the keys and values that it would store.
func Encode(name, rrtype string, ttl uint32, values ...string) ([]sdk.KV, error) {
	s, err := newSet(name, rrtype)
	if err != nil {
		return nil, err
	}
	if len(values) == 0 || len(values) > maxSet || (s.rrtype == "CNAME" && len(values) > 1) {
		return nil, fmt.Errorf("%w: got %d values: specify exactly one for a CNAME, or 1 to %d for any other type",
			ErrInvalid, len(values), maxSet)
	}

	kvs := make([]sdk.KV, len(values))
	for i, value := range values {
		kvs[i].Key = s.key(i)
		if kvs[i].Value, err = s.encode(value, ttl); err != nil {
			return nil, err
		}
	}
	return kvs, nil
}

// Set atomically replaces the values of the given name and record type. It replaces only values
// that earlier calls to Set stored, and keeps records written by other programs. For a PTR record,
// name may be an IP address. ttl is in seconds; 0 selects the DNS server's default.
func Set(ctx context.Context, c *sdk.Client, name, rrtype string, ttl uint32, values ...string) error {
	s, err := newSet(name, rrtype)
	if err != nil {
		return err
	}
	kvs, err := Encode(name, rrtype, ttl, values...)
	if err != nil {
		return err
	}

	t := sdk.Txn{Then: []sdk.Op{sdk.OpDelete(s.key(len(values)), sdk.WithRange(s.key(99)))}}
	for _, kv := range kvs {
		t.Then = append(t.Then, sdk.OpPut(kv.Key, kv.Value))
	}
	for other := range examples {
		if other != s.rrtype && slices.Contains([]string{other, s.rrtype}, "CNAME") {
			t.If = append(t.If, sdk.CmpCreate(set{s.owner, other}.key(0), "=", 0))
		}
	}
	r, err := c.Txn(ctx, t)
	if err == nil && !r.Succeeded {
		err = fmt.Errorf("%s cannot have both a CNAME and other records: delete its existing records first", name)
	}
	return err
}

// Delete removes the values that [Set] stored for a name and type, and returns how many it removed.
func Delete(ctx context.Context, c *sdk.Client, name, rrtype string) (int64, error) {
	s, err := newSet(name, rrtype)
	if err != nil {
		return 0, err
	}
	r, err := c.Delete(ctx, s.prefix(), sdk.WithPrefix())
	return r.Deleted, err
}
