package settings

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/musterhq/muster/dnsserver/records"
	"github.com/musterhq/muster/internal/files/yamlfile"
)

func parseRecords(entry yamlfile.Field) (name string, sets recordSets, err error) {
	if entry.Kind != yamlfile.Section {
		return entry.Name, nil, errNotSection
	}
	var ttl uint32
	if f, ok := entry.Field("ttl"); ok {
		if ttl, err = parseTTL(f); err != nil {
			return entry.Name, nil, err
		}
	}

	sets = recordSets{}
	for _, f := range entry.Fields {
		if f.Name == "ttl" {
			continue
		}
		set, err := parseRecordSet(entry.Name, f, ttl)
		switch {
		case err != nil:
			return entry.Name, nil, err
		case sets[set[0].rrtype] != nil:
			return entry.Name, nil, fieldError(f, "the type is listed twice", "merge the values")
		case name != "" && name != set[0].name:
			return entry.Name, nil, fieldError(f, "an address can only have PTR records", "use a name")
		}
		name, sets[set[0].rrtype] = set[0].name, set
	}

	if len(sets) == 0 {
		return entry.Name, nil, errors.New("the name has no records: add some, as in {A: [10.0.0.5]}, or remove it")
	}
	if sets.hasConflict() {
		return name, nil, errors.New("a name cannot have both a CNAME and other records")
	}
	return name, sets, nil
}

// parseRecordSet parses one value, a list, or a section with the fields values and ttl.
func parseRecordSet(name string, f yamlfile.Field, ttl uint32) (set []record, err error) {
	list := f.Value
	if f.Kind == yamlfile.Section {
		own, hasTTL := f.Field("ttl")
		values, hasValues := f.Field("values")
		if !hasTTL || !hasValues || len(f.Fields) > 2 {
			return nil, fieldError(f, "found a section", "expected [VALUE, …], or {values: [VALUE, …], ttl: TTL}")
		}
		if ttl, err = parseTTL(own); err != nil {
			return nil, err
		}
		list = values.Value
	}

	values := []string{list.Text} // Decode would split a text at its commas
	if list.Kind != yamlfile.Text {
		if err := list.Decode(&values); err != nil {
			return nil, err
		}
	}
	if set, err = newRecordSet(name, f.Name, ttl, values); err != nil {
		problem := records.ErrInvalid.Error()
		return nil, fieldError(f, problem, strings.TrimPrefix(err.Error(), problem+": "))
	}
	return set, nil
}

func printRecords(sets recordSets) string {
	values, ttls, distinct := map[string][]string{}, map[string]uint32{}, map[uint32]bool{}
	for rrtype, set := range sets {
		for _, r := range set {
			if r.value != "" {
				values[rrtype], ttls[rrtype], distinct[r.ttl] = append(values[rrtype], r.value), r.ttl, true
			}
		}
	}

	var f fields
	var shared uint32
	for _, rrtype := range sortedKeys(values) {
		slices.Sort(values[rrtype])
		if ttl := ttls[rrtype]; ttl != 0 && len(distinct) > 1 {
			f.add(rrtype, fmt.Sprintf("{values: %s, ttl: %d}", list(values[rrtype]), ttl))
		} else {
			f.addList(rrtype, values[rrtype])
			shared = cmp.Or(shared, ttl)
		}
	}
	if shared != 0 {
		f.add("ttl", fmt.Sprint(shared))
	}
	return f.block()
}
