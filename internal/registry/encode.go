package registry

import (
	"encoding/json"
	"sort"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/musterhq/muster/internal/registry/consuldef"
)

// unlistedState begins the stored state of an instance whose address names no host. It is part of
// the stored format.
const unlistedState = "UNLISTED_"

// encoder writes one JSON object, with members in schema order and zero values omitted.
type encoder struct{ b []byte }

func (e *encoder) open() { e.b = append(e.b, '{') }

func (e *encoder) close(unknown string) {
	if unknown != "" {
		e.comma()
		e.b = append(e.b, unknown...)
	}
	e.b = append(e.b, '}')
}

func (e *encoder) comma() {
	if c := e.b[len(e.b)-1]; c != '{' && c != '[' {
		e.b = append(e.b, ',')
	}
}

func (e *encoder) key(k string) {
	e.comma()
	e.quote(k)
	e.b = append(e.b, ':')
}

func (e *encoder) quote(s string) {
	for i := 0; i < len(s); i++ {
		if c := s[i]; c < 0x20 || c == '"' || c == '\\' || c >= 0x7f {
			q, _ := json.Marshal(s) //nolint:errchkjson // a string always marshals
			e.b = append(e.b, q...)
			return
		}
	}
	e.b = append(e.b, '"')
	e.b = append(e.b, s...)
	e.b = append(e.b, '"')
}

func (e *encoder) text(k, v string) {
	if v != "" {
		e.key(k)
		e.quote(v)
	}
}

func (e *encoder) uint(k string, v uint64) {
	if v != 0 {
		e.key(k)
		e.b = strconv.AppendUint(e.b, v, 10)
	}
}

// number writes the JSON member k with the value v. A value of 0 is written only if the argument
// zero is true.
func (e *encoder) number(k string, v uint32, zero bool) {
	if v != 0 || zero {
		e.key(k)
		e.b = strconv.AppendUint(e.b, uint64(v), 10)
	}
}

func (e *encoder) int(k string, v int64) {
	if v != 0 {
		e.key(k)
		e.b = strconv.AppendInt(e.b, v, 10)
	}
}

func (e *encoder) float(k string, v float64) {
	if v != 0 {
		e.key(k)
		e.b = strconv.AppendFloat(e.b, v, 'g', -1, 64)
	}
}

func (e *encoder) texts(k string, list []string) {
	if len(list) == 0 {
		return
	}
	e.key(k)
	e.b = append(e.b, '[')
	for _, s := range list {
		e.comma()
		e.quote(s)
	}
	e.b = append(e.b, ']')
}

func (e *encoder) textMap(k string, m map[string]string) {
	if len(m) == 0 {
		return
	}
	e.key(k)
	e.open()
	for _, n := range sortedKeys(m) {
		e.key(n)
		e.quote(m[n])
	}
	e.close("")
}

func sortedKeys[V any](m map[string]V) []string {
	keys := make([]string, 0, len(m))
	for k := range m {
		keys = append(keys, k)
	}
	sort.Strings(keys)
	return keys
}

// noEndpoints is stored in place of the endpoint list of a worker, which has no endpoints. It is
// part of the stored format.
const noEndpoints = `"none"`

// Encode returns the stored form. Equal instances give equal bytes.
func (i *Instance) Encode() []byte {
	e := encoder{b: make([]byte, 0, 512)}
	e.open()
	e.text("id", i.ID)
	e.text("ns", i.NS)
	e.text("svc", i.Svc)
	e.text("node", i.Node)
	if i.NodeAssumed {
		e.key("node_assumed")
		e.b = append(e.b, "true"...)
	}
	e.text("version", i.Version)
	e.texts("tags", i.Tags)
	e.textMap("meta", i.Meta)
	if len(i.Endpoints) > 0 {
		e.key("endpoints")
		e.b = append(e.b, '[')
		for k := range i.Endpoints {
			e.comma()
			e.endpoint(&i.Endpoints[k])
		}
		e.b = append(e.b, ']')
	}
	if i.Worker && len(i.Endpoints) == 0 {
		e.key("endpoints")
		e.b = append(e.b, noEndpoints...)
	}
	e.textMap("tagged_addrs", i.TaggedAddrs)
	e.number("weight", i.Weight, i.Zero.Weight)
	e.number("warn_weight", i.WarnWeight, i.Zero.WarnWeight)
	e.number("priority", i.Priority, i.Zero.Priority)
	if l := &i.Locality; !l.IsZero() {
		e.key("locality")
		e.open()
		e.text("region", l.Region)
		e.text("zone", l.Zone)
		e.text("host", l.Host)
		e.textMap("labels", l.Labels)
		e.close(l.unknown)
	}
	switch {
	case int(i.State) < len(stateNames) && consuldef.IsUnlisted(i.Consul):
		e.text("state", unlistedState+i.State.String())
	case i.State == StateUnset:
	case int(i.State) < len(stateNames):
		e.text("state", stateNames[i.State])
	case i.newerState != "":
		e.key("state")
		e.b = append(e.b, i.newerState...)
	}
	e.int("start_unix_ms", i.StartUnixMS)
	e.text("owner", i.Owner)
	e.uint("epoch", i.Epoch)
	e.text("hostname", i.Hostname)
	e.text("original_name", i.OriginalName)
	e.text("original_id", i.OriginalID)
	e.text("agent_source", i.Source)
	e.text("worker_addr", i.Addr)
	if isObject(i.Consul) {
		if consuldef.IsUnlisted(i.Consul) {
			e.key("consul_unlisted")
		} else {
			e.key("consul")
		}
		e.b = append(e.b, i.Consul...)
	}
	if i.FollowsDrain {
		e.key("follows_drain")
		e.b = append(e.b, "true"...)
	}
	if i.AgentDrained {
		e.key("agent_drained")
		e.b = append(e.b, "true"...)
	}
	e.uint("dns_ttl_hint", uint64(i.DNSTTLHint)) // last, as in the stored records, whose bytes are compared
	e.close(i.unknown)
	return e.b
}

func isObject(s string) bool {
	return strings.HasPrefix(s, "{") && utf8.ValidString(s) && json.Valid([]byte(s))
}

// EncodeKnown is like Encode but omits unknown fields. Use it to compare two records.
func (i *Instance) EncodeKnown() []byte {
	n := *i
	n.unknown, n.Locality.unknown = "", ""
	n.Endpoints = append([]Endpoint(nil), i.Endpoints...)
	for k := range n.Endpoints {
		n.Endpoints[k].unknown = ""
	}
	return n.Encode()
}

func (e *encoder) endpoint(p *Endpoint) {
	e.open()
	e.text("name", p.Name)
	e.text("proto", p.Proto)
	e.text("addr", p.Addr)
	e.uint("port", uint64(p.Port))
	e.text("app", p.App)
	e.number("weight", p.Weight, p.ZeroWeight)
	e.close(p.unknown)
}

// Encode returns the stored form.
func (h *Health) Encode() []byte {
	e := encoder{b: make([]byte, 0, 128)}
	e.open()
	e.status("status", h.Status)
	e.int("since_unix_ms", h.SinceUnixMS)
	e.uint("transitions", uint64(h.Transitions))
	if len(h.Checks) > 0 {
		e.key("checks")
		e.open()
		for _, id := range sortedKeys(h.Checks) {
			e.status(id, h.Checks[id])
		}
		e.close("")
	}
	e.text("reason", h.Reason)
	e.textMap("reports", h.Reports)
	e.texts("provisional", h.Provisional)
	if h.Answered {
		e.key("answered")
		e.b = append(e.b, "true"...)
	}
	if len(h.FailSeconds) > 0 {
		e.key("fail_seconds")
		e.open()
		for _, id := range sortedKeys(h.FailSeconds) {
			e.uint(id, uint64(h.FailSeconds[id]))
		}
		e.close("")
	}
	e.texts("passed", h.Passed)
	e.texts("mistyped", h.Mistyped)
	e.close(h.unknown)
	return e.b
}

func (e *encoder) status(k string, s Status) {
	e.key(k)
	e.quote(s.String())
}

// Encode returns the stored form.
func (s *Service) Encode() []byte {
	e := encoder{b: make([]byte, 0, 128)}
	e.open()
	e.text("ns", s.NS)
	e.text("name", s.Name)
	e.uint("dns_ttl", uint64(s.DNSTTL))
	e.float("protect_threshold", s.ProtectThreshold)
	e.text("lb_policy", s.LBPolicy)
	e.text("affinity", s.Affinity)
	e.text("external_name", s.ExternalName)
	e.texts("aliases", s.Aliases)
	e.text("empty_answer", s.EmptyAnswer)
	e.uint("max_answers", uint64(s.MaxAnswers))
	e.uint("max_addresses", uint64(s.MaxAddresses))
	if s.BestPriorityOnly {
		e.key("best_priority_only")
		e.b = append(e.b, "true"...)
	}
	e.texts("failover_dcs", s.Failover)
	e.float("failover_below", s.FailoverBelow)
	e.uint("min_healthy", uint64(s.MinHealthy))
	e.textMap("meta", s.Meta)
	e.text("by", s.By)
	e.text("reason", s.Reason)
	e.int("at_unix_ms", s.AtUnixMS)
	e.close(s.unknown)
	return e.b
}

// MarshalJSON implements json.Marshaler by calling Encode.
func (i Instance) MarshalJSON() ([]byte, error) { return i.Encode(), nil }

// MarshalJSON implements json.Marshaler by calling Encode.
func (h Health) MarshalJSON() ([]byte, error) { return h.Encode(), nil }

// MarshalJSON implements json.Marshaler by calling Encode.
func (s Service) MarshalJSON() ([]byte, error) { return s.Encode(), nil }

// MarshalJSON implements json.Marshaler by calling Encode.
func (o Override) MarshalJSON() ([]byte, error) { return o.Encode(), nil }
