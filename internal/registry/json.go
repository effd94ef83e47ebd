package registry

import (
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/musterhq/muster/internal/registry/consuldef"
)

// ErrUndecodable means that a stored value is not a record that this release can read. All decoding
// errors wrap it.
var ErrUndecodable = errors.New("undecodable value")

// The decoder reads JSON that encoding/json has already validated, so it only has to find where
// values end. Decoded strings are slices of a single copy of the input. This keeps allocations low
// when a catalog decodes 100,000 records at startup. Unknown fields are kept as text, in order, so
// that they can be encoded again.
//
// For comparison, in BenchmarkDecodeInstance this decoder makes 5 allocations. Unmarshaling into a
// struct with encoding/json makes 29 and takes six times as long. If it must also preserve unknown
// fields, it makes 88 and takes ten times as long.

// eachMember calls fn for each member of the object s, which must be valid JSON. Like protojson, it
// skips members whose value is null.
func eachMember(s string, fn func(key, val string) error) error {
	s = skipSpace(s)
	if s == "" || s[0] != '{' {
		return fmt.Errorf("%w: want an object, got %s", ErrUndecodable, clip(s))
	}
	for s = skipSpace(s[1:]); s[0] != '}'; {
		n := valueLen(s)
		key, err := parseString(s[:n])
		if err != nil {
			return err
		}
		s = skipSpace(s[n:])
		s = skipSpace(s[1:]) // skip the colon
		n = valueLen(s)
		if val := s[:n]; val != "null" {
			if err := fn(key, val); err != nil {
				return fmt.Errorf("%s: %w", clip(key), err)
			}
		}
		s = skipSpace(s[n:])
		if s[0] == ',' {
			s = skipSpace(s[1:])
		}
	}
	return nil
}

// eachElement calls fn for each element of the JSON array s.
func eachElement(s string, fn func(val string) error) error {
	if s[0] != '[' {
		return fmt.Errorf("%w: want a list, got %s", ErrUndecodable, clip(s))
	}
	for s = skipSpace(s[1:]); s[0] != ']'; {
		n := valueLen(s)
		if err := fn(s[:n]); err != nil {
			return err
		}
		s = skipSpace(s[n:])
		if s[0] == ',' {
			s = skipSpace(s[1:])
		}
	}
	return nil
}

func skipSpace(s string) string {
	for len(s) > 0 && (s[0] == ' ' || s[0] == '\n' || s[0] == '\t' || s[0] == '\r') {
		s = s[1:]
	}
	return s
}

// valueLen returns the length of the JSON value at the start of s.
func valueLen(s string) int {
	switch s[0] {
	case '"':
		return stringLen(s)
	case '{', '[':
		depth := 0
		for i := 0; ; i++ {
			switch s[i] {
			case '"':
				i += stringLen(s[i:]) - 1
			case '{', '[':
				depth++
			case '}', ']':
				if depth--; depth == 0 {
					return i + 1
				}
			}
		}
	default:
		if i := strings.IndexAny(s, ",]} \t\r\n"); i >= 0 {
			return i
		}
		return len(s)
	}
}

func stringLen(s string) int {
	for i := 1; ; i++ {
		switch s[i] {
		case '\\':
			i++
		case '"':
			return i + 1
		}
	}
}

func parseString(v string) (string, error) {
	if v[0] != '"' {
		return "", fmt.Errorf("%w: want a string, got %s", ErrUndecodable, clip(v))
	}
	if strings.IndexByte(v, '\\') < 0 {
		return v[1 : len(v)-1], nil
	}
	var s string
	if err := json.Unmarshal([]byte(v), &s); err != nil {
		return "", fmt.Errorf("%w: %w", ErrUndecodable, err)
	}
	return s, nil
}

func parseBool(v string) (bool, error) {
	if v != "true" && v != "false" {
		return false, fmt.Errorf("want true or false, got %s", clip(v))
	}
	return v == "true", nil
}

func parseStrings(v string) ([]string, error) {
	var out []string
	err := eachElement(v, func(e string) error {
		s, err := parseString(e)
		out = append(out, s)
		return err
	})
	return out, err
}

func parseStringMap(v string) (map[string]string, error) {
	out := map[string]string{}
	err := eachMember(v, func(key, val string) error {
		s, err := parseString(val)
		out[key] = s
		return err
	})
	if len(out) == 0 {
		return nil, err
	}
	return out, err
}

// parseInt parses an integer written as a number or a string, with or without an exponent, as
// protojson does.
func parseInt(v string, minimum int64, maximum uint64) (int64, uint64, error) {
	digits := v
	if v[0] == '"' {
		digits = v[1 : len(v)-1]
	}
	if u, err := strconv.ParseUint(digits, 10, 64); err == nil && u <= maximum {
		return int64(u), u, nil //nolint:gosec // callers that use the signed form pass maximum <= MaxInt64
	}
	if i, err := strconv.ParseInt(digits, 10, 64); err == nil && i < 0 && i >= minimum {
		return i, 0, nil
	}
	if f, err := strconv.ParseFloat(digits, 64); err == nil && f == math.Trunc(f) && math.Abs(f) < 1<<53 && strings.ContainsAny(digits, ".eE") {
		if f >= 0 && uint64(f) <= maximum || f < 0 && int64(f) >= minimum {
			return int64(f), uint64(max(f, 0)), nil
		}
	}
	return 0, 0, fmt.Errorf("%w: want an integer in range, got %s", ErrUndecodable, clip(v))
}

func u32(v string) (uint32, error) {
	_, u, err := parseInt(v, 0, math.MaxUint32)
	return uint32(u), err //nolint:gosec // bounded by parseInt
}

func u64(v string) (uint64, error) {
	_, u, err := parseInt(v, 0, math.MaxUint64)
	return u, err
}

func i64(v string) (int64, error) {
	i, _, err := parseInt(v, math.MinInt64, math.MaxInt64)
	return i, err
}

// parseFloat parses a finite number written as a number or a string.
func parseFloat(v string) (float64, error) {
	f, err := strconv.ParseFloat(strings.Trim(v, `"`), 64)
	if err != nil || math.IsInf(f, 0) || math.IsNaN(f) {
		return 0, fmt.Errorf("%w: want a number, got %s", ErrUndecodable, clip(v))
	}
	return f, nil
}

// parseEnum parses an enum value given as a name or a number. An unknown value is not an error,
// because the rest of the record is still usable. In that case, parseEnum returns its last
// argument.
func parseEnum(v string, names []string, newer uint8) (uint8, error) {
	if v[0] == '"' {
		s, err := parseString(v)
		if k := slices.Index(names, s); k >= 0 {
			return uint8(k), err //nolint:gosec // a handful of names
		}
		return newer, err
	}
	_, u, err := parseInt(v, 0, math.MaxInt32)
	if u >= uint64(len(names)) {
		return newer, err
	}
	return uint8(u), err //nolint:gosec // bounded above
}

// appendUnknown appends an unknown member to the JSON text in *unknown.
func appendUnknown(unknown *string, key, val string) {
	k, _ := json.Marshal(key) //nolint:errchkjson // a string always marshals
	if *unknown != "" {
		*unknown += ","
	}
	*unknown += string(k) + ":" + val
}

// decodeObject checks that data is a JSON object in UTF-8 and calls fn for each of its members.
func decodeObject(data []byte, fn func(key, val string) error) error {
	switch {
	case len(data) == 0:
		return fmt.Errorf("%w: empty", ErrUndecodable)
	case data[0] == 0:
		return fmt.Errorf("%w: the binary form (first byte 0x00) is not supported yet: use JSON", ErrUndecodable)
	case data[0] != '{':
		return fmt.Errorf("%w: want a JSON object beginning with {", ErrUndecodable)
	case !json.Valid(data):
		return fmt.Errorf("%w: not JSON", ErrUndecodable)
	case !utf8.Valid(data):
		return fmt.Errorf("%w: not UTF-8", ErrUndecodable)
	}
	return eachMember(string(data), fn)
}

// DecodeInstance decodes the value stored at ref's instance key. Missing names are taken from ref.
// A name that contradicts ref is an error.
func DecodeInstance(ref Ref, data []byte) (Instance, error) {
	var i Instance
	err := decodeObject(data, i.decodeMember)
	if err == nil {
		err = errors.Join(fillName("ns", &i.NS, ref.NS), fillName("svc", &i.Svc, ref.Svc), fillName("id", &i.ID, ref.ID))
	}
	if err != nil {
		return Instance{}, fmt.Errorf("instance %s: %w", ref, err)
	}
	return i, nil
}

// DecodeHealth reads the value stored at ref's health key.
func DecodeHealth(ref Ref, data []byte) (Health, error) {
	var h Health
	if err := decodeObject(data, h.decodeMember); err != nil {
		return Health{}, fmt.Errorf("health of %s: %w", ref, err)
	}
	return h, nil
}

// DecodeService reads the value stored at a service's key.
func DecodeService(ns, name string, data []byte) (Service, error) {
	var v Service
	err := decodeObject(data, v.decodeMember)
	if err == nil {
		err = errors.Join(fillName("ns", &v.NS, ns), fillName("name", &v.Name, name))
	}
	if err != nil {
		return Service{}, fmt.Errorf("service %s/%s: %w", ns, name, err)
	}
	return v, nil
}

func fillName(field string, have *string, want string) error {
	if *have == "" {
		*have = want
	}
	if *have != want {
		return fmt.Errorf("%w: %s is %q in the value and %q in the key", ErrUndecodable, field, clip(*have), want)
	}
	return nil
}

func (i *Instance) decodeMember(key, val string) (err error) {
	switch key {
	case "id":
		i.ID, err = parseString(val)
	case "ns":
		i.NS, err = parseString(val)
	case "svc":
		i.Svc, err = parseString(val)
	case "node":
		i.Node, err = parseString(val)
	case "node_assumed":
		i.NodeAssumed, err = parseBool(val)
	case "version":
		i.Version, err = parseString(val)
	case "tags":
		i.Tags, err = parseStrings(val)
	case "meta":
		i.Meta, err = parseStringMap(val)
	case "endpoints":
		if i.Endpoints, i.Worker = nil, val == noEndpoints; i.Worker {
			break
		}
		err = eachElement(val, func(v string) error {
			var e Endpoint
			err := eachMember(v, e.decodeMember)
			i.Endpoints = append(i.Endpoints, e)
			return err
		})
	case "tagged_addrs", "taggedAddrs":
		i.TaggedAddrs, err = parseStringMap(val)
	case "weight":
		i.Weight, err = u32(val)
		i.Zero.Weight = i.Weight == 0
	case "warn_weight", "warnWeight":
		i.WarnWeight, err = u32(val)
		i.Zero.WarnWeight = i.WarnWeight == 0
	case "priority":
		i.Priority, err = u32(val)
		i.Zero.Priority = i.Priority == 0
	case "locality":
		i.Locality = Locality{}
		err = eachMember(val, i.Locality.decodeMember)
	case "state":
		var u uint8
		u, err = parseEnum(strings.Replace(val, unlistedState, "", 1), stateNames[:], uint8(len(stateNames)))
		i.State, i.newerState = State(u), ""
		if int(u) == len(stateNames) {
			i.newerState = val
		}
	case "follows_drain":
		i.FollowsDrain, err = parseBool(val)
	case "dns_ttl_hint", "dnsTtlHint":
		i.DNSTTLHint, err = u32(val)
	case "start_unix_ms", "startUnixMs":
		i.StartUnixMS, err = i64(val)
	case "epoch":
		i.Epoch, err = u64(val)
	case "owner":
		i.Owner, err = parseString(val)
	case "original_name", "originalName":
		i.OriginalName, err = parseString(val)
	case "original_id", "originalId":
		i.OriginalID, err = parseString(val)
	case "agent_source", "agentSource":
		i.Source, err = parseString(val)
	case "worker_addr", "workerAddr":
		i.Addr, err = parseString(val)
	case "consul", "consul_unlisted":
		if val[0] == '{' && !consuldef.IsUnlisted(i.Consul) {
			i.Consul = val
		}
	case "hostname":
		i.Hostname, err = parseString(val)
	default:
		appendUnknown(&i.unknown, key, val)
	}
	return err
}

func (e *Endpoint) decodeMember(key, val string) (err error) {
	switch key {
	case "name":
		e.Name, err = parseString(val)
	case "proto":
		e.Proto, err = parseString(val)
	case "addr":
		e.Addr, err = parseString(val)
	case "port":
		e.Port, err = u32(val)
	case "app":
		e.App, err = parseString(val)
	case "weight":
		e.Weight, err = u32(val)
		e.ZeroWeight = e.Weight == 0
	default:
		appendUnknown(&e.unknown, key, val)
	}
	return err
}

func (l *Locality) decodeMember(key, val string) (err error) {
	switch key {
	case "region":
		l.Region, err = parseString(val)
	case "zone":
		l.Zone, err = parseString(val)
	case "host":
		l.Host, err = parseString(val)
	case "labels":
		l.Labels, err = parseStringMap(val)
	default:
		appendUnknown(&l.unknown, key, val)
	}
	return err
}

func (h *Health) decodeMember(key, val string) (err error) {
	switch key {
	case "status":
		h.Status, err = parseCheckStatus(val)
	case "since_unix_ms", "sinceUnixMs":
		h.SinceUnixMS, err = i64(val)
	case "transitions":
		h.Transitions, err = u32(val)
	case "checks":
		h.Checks = map[string]Status{}
		err = eachMember(val, func(id, v string) error {
			s, err := parseCheckStatus(v)
			h.Checks[id] = s
			return err
		})
	case "reason":
		h.Reason, err = parseString(val)
	case "reports":
		h.Reports, err = parseStringMap(val)
	case "provisional":
		h.Provisional, err = parseStrings(val)
	case "passed":
		h.Passed, err = parseStrings(val)
	case "mistyped":
		h.Mistyped, err = parseStrings(val)
	case "answered":
		h.Answered, err = parseBool(val)
	case "fail_seconds":
		h.FailSeconds = map[string]uint32{}
		err = eachMember(val, func(id, v string) (err error) {
			h.FailSeconds[id], err = u32(v)
			return err
		})
	default:
		appendUnknown(&h.unknown, key, val)
	}
	return err
}

func parseCheckStatus(v string) (Status, error) {
	u, err := parseEnum(v, statusNames[:StatusStarting], uint8(StatusUnknown))
	return Status(u), err
}

func (s *Service) decodeMember(key, val string) (err error) {
	switch key {
	case "ns":
		s.NS, err = parseString(val)
	case "name":
		s.Name, err = parseString(val)
	case "dns_ttl", "dnsTtl":
		s.DNSTTL, err = u32(val)
	case "max_answers", "maxAnswers":
		s.MaxAnswers, err = u32(val)
	case "best_priority_only", "bestPriorityOnly":
		s.BestPriorityOnly, err = parseBool(val)
	case "min_healthy", "minHealthy":
		s.MinHealthy, err = u32(val)
	case "max_addresses", "maxAddresses":
		s.MaxAddresses, err = u32(val)
	case "protect_threshold", "protectThreshold":
		s.ProtectThreshold, err = parseFloat(val)
	case "lb_policy", "lbPolicy":
		s.LBPolicy, err = parseString(val)
	case "affinity":
		s.Affinity, err = parseString(val)
	case "external_name", "externalName":
		s.ExternalName, err = parseString(val)
	case "aliases":
		s.Aliases, err = parseStrings(val)
	case "failover_dcs", "failoverDcs":
		s.Failover, err = parseStrings(val)
	case "failover_below", "failoverBelow":
		s.FailoverBelow, err = parseFloat(val)
	case "empty_answer", "emptyAnswer":
		s.EmptyAnswer, err = parseString(val)
	case "meta":
		s.Meta, err = parseStringMap(val)
	case "by":
		s.By, err = parseString(val)
	case "reason":
		s.Reason, err = parseString(val)
	case "at_unix_ms", "atUnixMs":
		s.AtUnixMS, err = i64(val)
	default:
		appendUnknown(&s.unknown, key, val)
	}
	return err
}
