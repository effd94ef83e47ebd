package settings

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/musterhq/muster/dnsserver/records"
	"github.com/musterhq/muster/internal/base/lazyregexp"
	"github.com/musterhq/muster/sdk"
)

// A record is a key of the form that "dns set" writes. Other programs use other keys.
type record struct {
	sdk.KV
	name, rrtype string
	value        string // as "dns set" takes it, or "" if that command would not write this record
	ttl          uint32
}

// recordSets holds the records of one name by their type.
type recordSets map[string][]record

var recordKey = lazyregexp.New(`^` + records.Prefix + `([a-z0-9_/-]+)/@(a|aaaa|cname|mx|ns|ptr|srv|txt)-\d\d$`)

func parseRecord(kv sdk.KV) (r record, ok bool) {
	parts := recordKey.FindStringSubmatch(kv.Key)
	if parts == nil {
		return r, false
	}
	labels := strings.Split(parts[1], "/")
	slices.Reverse(labels)
	r = record{KV: kv, name: strings.Join(labels, "."), rrtype: strings.ToUpper(parts[2])}
	if r.rrtype == "NS" {
		if r.name, ok = strings.CutPrefix(r.name, "ns.dns."); !ok {
			return r, false
		}
	}

	stored, err := records.Decode(kv.Key, kv.Value)
	if err != nil {
		return r, true
	}
	value := formatRecord(stored)
	if encoded, err := records.Encode(r.name, r.rrtype, stored.TTL, value); err == nil {
		again, _ := records.Decode(kv.Key, encoded[0].Value) // Encode has checked it
		if stored.Addr().IsValid() {
			stored.Host = value
		}
		if *again == *stored {
			r.value, r.ttl = value, stored.TTL
		}
	}
	return r, true
}

// formatRecord returns the canonical form of a record's value.
func formatRecord(r *records.Record) string {
	host := strings.TrimSuffix(r.Host, ".")
	switch {
	case r.Type == "TXT":
		return r.Text
	case r.Type == "MX":
		return fmt.Sprintf("%d %s", r.Priority, host)
	case r.Type == "SRV":
		return fmt.Sprintf("%d %d %d %s", r.Priority, r.Weight, r.Port, host)
	case r.Addr().IsValid():
		return r.Addr().String()
	}
	return host
}

func newRecordSet(name, rrtype string, ttl uint32, values []string) (set []record, _ error) {
	kvs, err := records.Encode(name, rrtype, ttl, values...)
	for _, kv := range kvs {
		r, _ := parseRecord(kv)
		set = append(set, r)
	}
	return set, err
}

// groupRecords returns the records among the keys, by name.
func groupRecords(kvs []sdk.KV) (names map[string]recordSets, invalid []string) {
	names = map[string]recordSets{}
	for _, kv := range kvs {
		r, ok := parseRecord(kv)
		if !ok {
			continue
		}
		if r.value == "" {
			invalid = append(invalid, kv.Key)
		}
		if names[r.name] == nil {
			names[r.name] = recordSets{}
		}
		names[r.name][r.rrtype] = append(names[r.name][r.rrtype], r)
	}
	return names, invalid
}

func describeRecords(set []record) (lines []string) {
	seen := map[string]int{}
	for _, r := range set {
		line := r.rrtype + " " + scalar(r.value)
		if r.value == "" {
			line = r.rrtype + " stored as " + scalar(string(r.Value))
		} else if r.ttl != 0 {
			line += fmt.Sprintf(", ttl %d", r.ttl)
		}
		seen[line]++
		if seen[line] > 1 {
			line += fmt.Sprintf(" (copy %d)", seen[line])
		}
		lines = append(lines, line)
	}
	return lines
}

func (s recordSets) all() (all []record) {
	for _, rrtype := range sortedKeys(s) {
		all = append(all, s[rrtype]...)
	}
	return all
}

func (s recordSets) hasValid() bool {
	return slices.ContainsFunc(s.all(), func(r record) bool { return r.value != "" })
}

// hasConflict reports whether a CNAME has other records beside it. NS records are stored elsewhere.
func (s recordSets) hasConflict() bool {
	return s["CNAME"] != nil && len(MissingFrom(sortedKeys(s), []string{"CNAME", "NS"})) > 0
}

// SetRecords is like [records.Set], but writes nothing if the values are stored already, in any order,
// or if dryRun is set.
func (c Cluster) SetRecords(
	ctx context.Context, name, rrtype string, ttl uint32, values []string, dryRun bool,
) (d Difference, _ error) {
	want, err := newRecordSet(name, rrtype, ttl, values)
	if err != nil {
		return d, err
	}
	stored, err := c.get(ctx, path.Dir(want[0].Key)+"/@", sdk.WithPrefix())
	// Writing does not need the permission to read all of these keys.
	if err != nil && (dryRun || !errors.Is(err, sdk.ErrPermissionDenied)) {
		return d, err
	}

	names, _ := groupRecords(stored.KVs)
	sets, rrtype := names[want[0].name], want[0].rrtype
	d = Compare(sets[rrtype] != nil, describeRecords(sets[rrtype]), describeRecords(want))
	if sets != nil {
		sets[rrtype] = want
	}
	switch {
	case sets.hasConflict():
		return d, fmt.Errorf("%s cannot have both a CNAME and other records: delete its existing records first", name)
	case !d.Changed || dryRun:
		return d, nil
	}
	return d, records.Set(ctx, c.Client, name, rrtype, ttl, values...)
}

func (c Cluster) readDNS(ctx context.Context, s *state) error {
	r, err := c.get(ctx, records.Prefix, sdk.WithPrefix())
	names, invalid := groupRecords(r.KVs)
	s.dns, s.invalid = names, append(s.invalid, invalid...)
	return err
}

func (p *planner) planDNS() {
	for _, name := range sortedKeys(p.want.dns) {
		o, have, want := object{DNS, name}, p.have.dns[name], p.want.dns[name]
		if p.change(o, Compare(have != nil, describeRecords(have.all()), describeRecords(want.all()))) {
			p.replaceRecords(setKeys, o, have, want)
		}
	}
	for _, name := range unlisted(p.have.dns, p.want.dns) {
		o, have := object{DNS, name}, p.have.dns[name]
		if have.hasValid() && p.prune(o.deletion(describeRecords(have.all()))) {
			p.replaceRecords(deleteKeys, o, have, nil)
		}
	}
}

// maxTxnOps is the members' default limit.
const maxTxnOps = 128

// replaceRecords adds the step that replaces the records of a name. Unless they are very many, it is one
// transaction, so that a name that becomes a CNAME always resolves.
func (p *planner) replaceRecords(at phase, o object, have, want recordSets) {
	// deleteFrom deletes the keys of r's set that have at least the given index.
	deleteFrom := func(r record, index int) sdk.Op {
		prefix := r.Key[:len(r.Key)-2]
		return sdk.OpDelete(fmt.Sprintf("%s%02d", prefix, index), sdk.WithRange(prefix+"99\x00"))
	}

	var ops []sdk.Op
	for _, rrtype := range MissingFrom(sortedKeys(have), sortedKeys(want)) {
		ops = append(ops, deleteFrom(have[rrtype][0], 0))
	}
	for _, rrtype := range sortedKeys(want) {
		if set := want[rrtype]; Compare(true, describeRecords(have[rrtype]), describeRecords(set)).Changed {
			for _, r := range set {
				ops = append(ops, sdk.OpPut(r.Key, r.Value))
			}
			ops = append(ops, deleteFrom(set[0], len(set)))
		}
	}

	p.addStep(at, o, func(ctx context.Context) error {
		for part := range slices.Chunk(ops, maxTxnOps) {
			if _, err := p.Client.Txn(ctx, sdk.Txn{Then: part}); err != nil {
				return err
			}
		}
		return nil
	})
}
