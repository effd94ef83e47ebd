// Package consuljson parses Consul's service and check definitions, from its configuration files
// and its HTTP API, and translates them for the registrar. [SplitConfig] converts HCL to JSON.
//
// Field names are case-insensitive and may contain underscores. A non-empty unsupported field is an
// error. The results have the trust level registrar.TrustNone; a caller that read them from a file
// may raise that level.
package consuljson

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/musterhq/muster/internal/base/lazyregexp"
	"github.com/musterhq/muster/internal/base/parse"
	"github.com/musterhq/muster/internal/files/textfile"
	"github.com/musterhq/muster/registrar"
)

// ExternalCheck is a check that is defined in a different file than its service.
type ExternalCheck struct {
	ServiceID       string
	Check           registrar.CheckConfig
	DeregisterAfter time.Duration
}

// ParseFile reads the keys "service", "services", "check" and "checks" of a configuration file. It
// skips all other keys, which configure Consul's agent, and the checks that [ParseNodeChecks] reads.
func ParseFile(data []byte) ([]registrar.ServiceConfig, []ExternalCheck, error) {
	var file struct {
		Service, Services many[fileService]
		Check, Checks     many[Check]
	}
	if err := Unmarshal(data, &file); err != nil {
		return nil, nil, err
	}
	var services []Service
	for _, s := range append(file.Service, file.Services...) {
		services = append(services, Service(s))
	}
	var external []ExternalCheck
	for _, c := range append(file.Check, file.Checks...) {
		if c.ServiceID == "" {
			continue
		}
		if i := slices.IndexFunc(services, func(s Service) bool { return s.ID == c.ServiceID }); i >= 0 {
			services[i] = services[i].With(c)
			continue
		}
		s, err := Service{ID: c.ServiceID, Name: c.ServiceID}.With(c).Config()
		if err != nil {
			return nil, nil, err
		}
		external = append(external, ExternalCheck{c.ServiceID, s.Checks[0], s.DeregisterAfter})
	}
	out := make([]registrar.ServiceConfig, len(services))
	for i, s := range services {
		var err error
		if out[i], err = s.Config(); err != nil {
			return nil, nil, fmt.Errorf("service %q: %w", s.Name, err)
		}
	}
	return out, external, nil
}

// ParseNodeChecks reads the checks of a configuration file that name no service.
func ParseNodeChecks(data []byte) (checks []registrar.NodeCheckConfig, err error) {
	var file struct{ Check, Checks many[Check] }
	if err := Unmarshal(data, &file); err != nil {
		return nil, err
	}
	for _, c := range append(file.Check, file.Checks...) {
		if c.ServiceID != "" {
			continue
		}
		check, err := c.NodeCheck()
		if err != nil {
			return nil, err
		}
		checks = append(checks, check)
	}
	return checks, nil
}

const quoted = `"(?:[^"\\\n]|\\.)*"`

// freeText matches a block of metadata or headers, or a comment. Its first group matches any other
// quoted string, so that text inside quotes is not mistaken for a comment.
var freeText = lazyregexp.New(`(?im)"?\b(?:meta|node_meta|header)"?\s*[:=]?\s*\{(?:` + quoted + `|[^{}"])*\}` +
	`|(?:^|\s)(?:#|//).*|(?s:/\*.*?\*/)|(` + quoted + `)`)

// CheckedServices returns the IDs of the services to which a file's checks refer. It also works on
// HCL and on invalid JSON. It skips comments and metadata.
func CheckedServices(data []byte) (ids []string) {
	data = freeText.ReplaceAll(textfile.Decode(data), []byte("$1"))
	for _, match := range regexp.MustCompile(`(?i)\bservice_?id"?\s*[:=]\s*"([^"]+)"`).FindAllSubmatch(data, -1) {
		ids = append(ids, string(match[1]))
	}
	return ids
}

// Unmarshal is like json.Unmarshal, but returns user-friendly errors.
func Unmarshal(data []byte, into any) error {
	data = textfile.Decode(data)
	err := json.Unmarshal(data, into)
	if e, ok := errors.AsType[*json.SyntaxError](err); ok {
		line := 1 + bytes.Count(data[:e.Offset], []byte("\n"))
		r, _ := utf8.DecodeLastRune(data[:e.Offset])
		if advice := parse.FullWidth(string(r)); advice != "" {
			return fmt.Errorf("line %d: invalid character %q: %s", line, r, advice)
		}
		return fmt.Errorf("line %d: %w", line, e)
	}
	if e, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		want, known := map[reflect.Kind]string{
			reflect.String: "a string", reflect.Bool: "true or false", reflect.Slice: "a list", reflect.Uint16: "a number from 0 to 65535",
		}[e.Type.Kind()]
		if !known {
			want = "an object"
		}
		return fmt.Errorf("found a JSON %s, expected %s", e.Value, want)
	}
	return err
}

// many is a list, or a single item.
type many[T any] []T

func (m *many[T]) UnmarshalJSON(data []byte) error {
	if data[0] == '{' {
		data = slices.Concat([]byte("["), data, []byte("]"))
	}
	return Unmarshal(data, (*[]T)(m))
}

// decodeFields decodes a JSON object into a struct. It ignores the fields that are named, in lower
// case, in skip.
func decodeFields(data []byte, into any, skip ...string) error {
	var fields map[string]json.RawMessage
	if err := Unmarshal(data, &fields); err != nil {
		return err
	}
	for _, key := range slices.Sorted(maps.Keys(fields)) {
		name := fieldName(key)
		var other any
		target := any(&other)
		if f := reflect.ValueOf(into).Elem().FieldByNameFunc(func(n string) bool { return strings.EqualFold(n, name) }); f.IsValid() {
			target = f.Addr().Interface()
		}
		if err := Unmarshal(fields[key], target); err != nil {
			return fmt.Errorf("%.64s: %w", key, err)
		}
		if !isEmpty(other) && !slices.Contains(skip, name) && !isDefault(name, other) {
			return unsupported(key, name)
		}
	}
	return nil
}

// fieldName returns the form in which keys are compared.
func fieldName(key string) string { return strings.ToLower(strings.ReplaceAll(key, "_", "")) }

// isEmpty reports whether a JSON value is empty or zero. An object that contains an object is never
// empty, because {"sidecar_service": {}} requests a proxy.
func isEmpty(v any) bool {
	switch v := v.(type) {
	case map[string]any:
		for _, field := range v {
			if _, nested := field.(map[string]any); nested || !isEmpty(field) {
				return false
			}
		}
		return true
	case []any:
		return len(v) == 0
	}
	return v == nil || reflect.ValueOf(v).IsZero()
}

// duration is a string such as "10s", or a number of nanoseconds.
type duration time.Duration

func (d *duration) UnmarshalJSON(data []byte) error {
	var text string
	if json.Unmarshal(data, (*int64)(d)) != nil && string(data) != `""` {
		if err := Unmarshal(data, &text); err != nil {
			return err
		}
		v, err := parse.Duration(text)
		if err != nil {
			return err
		}
		*d = duration(v)
	}
	if *d < 0 {
		return errors.New("the duration is negative: specify a duration such as 10s")
	}
	return nil
}
