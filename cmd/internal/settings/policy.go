package settings

import (
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/files/yamlfile"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
)

// A Policy sets some fields of a service's policy. Its Reason counts unless it is empty, and its By is
// stored only with a change.
type Policy struct {
	registry.Service
	// Fields lists those of [PolicyFields] that are set.
	Fields []string
	// MergesMeta keeps the stored metadata that Meta does not mention, and removes the keys that it sets
	// to an empty value.
	MergesMeta bool
}

// fieldsOf returns a pointer to each field of s, by the name of its flag.
func fieldsOf(s *registry.Service) map[string]any {
	return map[string]any{
		"affinity": &s.Affinity, "alias": &s.Aliases, "best-priority-only": &s.BestPriorityOnly,
		"dns-ttl": &s.DNSTTL, "empty-answer": &s.EmptyAnswer, "external-name": &s.ExternalName,
		"failover": &s.Failover, "failover-below": &s.FailoverBelow, "lb": &s.LBPolicy,
		"max-addresses": &s.MaxAddresses, "max-answers": &s.MaxAnswers, "meta": &s.Meta,
		"min-healthy": &s.MinHealthy, "protect-threshold": &s.ProtectThreshold,
	}
}

// PolicyFields returns the names of a policy's fields, which are those of the flags of "service set".
func PolicyFields() []string { return sortedKeys(fieldsOf(new(registry.Service))) }

// over returns p with the metadata that results from applying it to stored.
func (p Policy) over(stored registry.Service) Policy {
	if p.MergesMeta {
		merged := map[string]string{}
		maps.Copy(merged, stored.Meta)
		maps.Copy(merged, p.Meta)
		maps.DeleteFunc(merged, func(key, value string) bool {
			_, given := p.Meta[key]
			return given && value == ""
		})
		p.Meta = merged
	}
	return p
}

// applyTo sets p's fields in s.
func (p Policy) applyTo(s *registry.Service) {
	p = p.over(*s)
	from, to := fieldsOf(&p.Service), fieldsOf(s)
	for _, name := range p.Fields {
		reflect.ValueOf(to[name]).Elem().Set(reflect.ValueOf(from[name]).Elem())
	}
	s.NS, s.Name, s.By, s.Reason = p.NS, p.Name, p.By, p.Reason
}

// compare returns the effect of p on the stored policy.
func (p Policy) compare(stored registry.Service, exists bool) Difference {
	before, after := Policy{Service: stored, Fields: p.Fields}.describe(), p.over(stored).describe()
	if p.Reason != "" && p.Reason != stored.Reason {
		after.add("reason", scalar(p.Reason))
	}
	return Compare(exists, before, after)
}

// describe returns those of p's fields that differ from their defaults.
func (p Policy) describe() (f fields) {
	values := fieldsOf(&p.Service)
	for _, name := range p.Fields {
		value := reflect.ValueOf(values[name]).Elem()
		if value.IsZero() {
			continue
		}
		switch v := value.Interface().(type) {
		case string:
			f.add(name, scalar(v))
		case []string:
			f.addList(name, v)
		case map[string]string:
			var pairs fields
			for _, key := range sortedKeys(v) {
				pairs.add(scalar(key), scalar(v[key]))
			}
			if len(pairs) > 0 {
				f.add(name, pairs.inline())
			}
		default:
			f.add(name, fmt.Sprint(v))
		}
	}
	return f
}

func parsePolicy(entry yamlfile.Field) (_ string, p Policy, err error) {
	if p.NS, p.Name, err = registry.ParseService(entry.Name); err != nil {
		return entry.Name, p, err
	}
	if entry.Kind != yamlfile.Section {
		return entry.Name, p, errNotSection
	}

	for _, f := range entry.Fields {
		// A field is validated alone, so that an error has its line.
		one := Policy{NS: p.NS, Name: p.Name, Reason: p.Reason}
		if invalid := one.parseField(f); invalid != nil {
			err = errors.Join(err, invalid)
			continue
		}
		one.applyTo(&p.Service)
		p.Fields = append(p.Fields, one.Fields...)
	}
	slices.Sort(p.Fields)
	return hostrecord.ServiceName(p.NS, p.Name), p, err
}

func (p *Policy) parseField(f yamlfile.Field) (err error) {
	to, known := fieldsOf(&p.Service)[f.Name]
	switch {
	case f.Name == "reason":
		err = f.Decode(&p.Reason)
	case !known:
		return fieldError(f, "unknown field", "valid fields are "+strings.Join(PolicyFields(), ", ")+", reason")
	case f.Name == "dns-ttl":
		p.DNSTTL, err = parseTTL(f)
	default:
		err = f.Decode(to)
	}
	if err != nil {
		return err
	}

	if known {
		p.Fields = []string{f.Name}
	}
	for i, dc := range p.Failover {
		p.Failover[i] = strings.ToLower(dc)
	}
	if invalid, ok := errors.AsType[*registry.FieldError](p.Validate()); ok {
		return fieldError(f, invalid.Problem, invalid.Remedy)
	}
	return nil
}
