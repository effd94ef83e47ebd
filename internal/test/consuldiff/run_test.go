package consuldiff

import (
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
)

const (
	// someUUID replaces the UUIDs that a server chose, except those of sessions.
	someUUID = "UUID"
	// noSession is the ID of a session that does not exist.
	noSession = "00000000-0000-0000-0000-000000000000"
)

var (
	uuidPattern     = regexp.MustCompile(`[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}`)
	sessionVariable = regexp.MustCompile(`\$s\d+`)
	indexVariable   = regexp.MustCompile(`\$index\([^)]*\)`)
)

// A side is a server with the values that the variables of one sequence have there.
type side struct {
	*server
	prefix   string
	sessions map[string]string // IDs by variable
}

// do sends a request and returns the response with variables in place of their values. If the
// request creates a session, variable becomes its name.
func (s side) do(variable, request string) response {
	request = strings.ReplaceAll(request, "$k", s.prefix)
	for name, token := range s.tokens {
		request = strings.ReplaceAll(request, name, token)
	}
	request = sessionVariable.ReplaceAllStringFunc(request, func(name string) string {
		if id, ok := s.sessions[name]; ok {
			return id
		}
		return noSession
	})
	request = indexVariable.ReplaceAllStringFunc(request, func(call string) string {
		entries := make([]struct{ ModifyIndex uint64 }, 1)
		s.get("kv/"+call[len("$index("):len(call)-1], &entries)
		return fmt.Sprint(entries[0].ModifyIndex)
	})
	r := s.send(request)
	var created struct{ ID string }
	if variable != "" && json.Unmarshal([]byte(r.body), &created) == nil && uuidPattern.MatchString(created.ID) {
		s.sessions[variable] = created.ID
	}
	r.body = strings.ReplaceAll(r.body, s.prefix, "$k")
	for name, id := range s.sessions {
		r.body = strings.ReplaceAll(r.body, id, name)
	}
	r.body = uuidPattern.ReplaceAllStringFunc(r.body, func(id string) string {
		if strings.HasPrefix(id, "00000000-") { // given by the request
			return id
		}
		return someUUID
	})
	return r
}

// A rig runs sequences on two servers.
type rig struct {
	consul, muster *server
	rules          []*rule
	needed         map[*rule]bool
	reported       map[string]bool // kinds of differences
	runs, requests int
}

// A run is the state of one sequence.
type run struct {
	*rig
	sides    [2]side
	memory   memory
	sent     []string
	patience time.Duration // how long to wait for the state to become equal
	diverged bool          // the servers hold different data, so the sequence cannot continue
}

// play runs a sequence until a step shows differences that are neither allowed nor reported. It
// returns them, and the steps up to that one.
func (g *rig) play(sequence []string, patience time.Duration) ([]difference, []string) {
	defer func() {
		if p := recover(); p != nil && p != any(errCrashed) {
			panic(p)
		}
	}()
	g.runs++
	r := &run{rig: g, patience: patience, memory: memory{map[string][]pair{}, map[string]reading{}}}
	for i, s := range []*server{g.consul, g.muster} {
		s.reset()
		r.sides[i] = side{s, fmt.Sprintf("k%d-", g.runs), map[string]string{}}
		if s.token != "" {
			r.sides[i].prefix = grantedPrefix
		}
	}
	for i, step := range sequence {
		if found := r.step(step); len(found) > 0 {
			return found, sequence[:i+1]
		}
		if r.diverged {
			break
		}
	}
	return nil, nil
}

// The reads that show the state of a server.
var (
	keyReads     = []string{"GET session/list", "GET kv/?recurse"}
	catalogReads = []string{
		"GET agent/services", "GET agent/checks", "GET catalog/nodes", "GET catalog/services",
		"GET health/state/any", "GET health/service/web", "GET health/service/Db_1",
	}
)

func (r *run) step(step string) []difference {
	variable, request := "", step
	if strings.HasPrefix(step, "$") {
		variable, request, _ = strings.Cut(step, "=")
	}
	r.sent = append(r.sent, request)
	r.requests++
	method, path, _ := split(request)
	if method == "GET" {
		return r.read([]string{request}, 0)
	}
	check := reportPattern.FindStringSubmatch(path)
	before := r.statusOf(check)
	found := r.judge(r.exchange(r.memory, variable, request))
	if before != "" && before == r.statusOf(check) {
		r.sent = append(r.sent, sameStatus+check[1])
	}
	switch {
	case len(found) > 0 || r.diverged:
		return found
	case strings.HasPrefix(path, "agent/") || strings.HasPrefix(path, "catalog/"):
		return r.read(slices.Concat(catalogReads, keyReads), r.patience)
	default:
		return r.read(keyReads, 0)
	}
}

// sameStatus and a check's ID are added to the requests after a report that kept the check's status.
const sameStatus = "# same status: "

var reportPattern = regexp.MustCompile(`^agent/check/(?:pass|warn|fail|update)/([^?]+)`)

// statusOf returns the status in Consul of the check in a match of reportPattern, or "".
func (r *run) statusOf(match []string) string {
	if match == nil {
		return ""
	}
	var checks map[string]struct{ Status string }
	r.consul.get("agent/checks", &checks)
	return checks[match[1]].Status
}

func (r *run) exchange(m memory, variable, request string) []difference {
	c := comparison{memory: m, request: request}
	c.responses(r.sides[0].do(variable, request), r.sides[1].do(variable, request))
	return c.found
}

// read repeats the requests until they show no new difference, or for the given time.
func (r *run) read(requests []string, patience time.Duration) []difference {
	deadline := time.Now().Add(patience)
	ticker := time.NewTicker(5 * time.Millisecond)
	defer ticker.Stop()
	for {
		last := !time.Now().Before(deadline)
		m := r.memory.clone()
		var all []difference
		for _, request := range requests {
			all = append(all, r.exchange(m, "", request)...)
		}
		if last || !slices.ContainsFunc(all, r.isNew) {
			r.memory = m
			return r.judge(all)
		}
		<-ticker.C
	}
}

func (r *run) ruleFor(d difference) *rule {
	for _, rule := range r.rules {
		if rule.allows(d, r.sent) {
			return rule
		}
	}
	return nil
}

func (r *run) isNew(d difference) bool { return !r.reported[d.kind()] && r.ruleFor(d) == nil }

// judge returns the new differences, and records the effects of the others.
func (r *run) judge(all []difference) (found []difference) {
	for _, d := range all {
		switch rule := r.ruleFor(d); {
		case rule != nil:
			r.needed[rule] = true
			r.diverged = r.diverged || rule.diverges
		case !r.reported[d.kind()]:
			found = append(found, d)
		case d.field == "body" || d.field == "status" && (d.consul[0] == '2' || d.muster[0] == '2'):
			r.diverged = true
		}
	}
	return found
}

// shrink removes the steps without which the sequence still shows a difference of the same kind as
// the first one found. Its time is limited.
func (g *rig) shrink(found []difference, sequence []string) ([]difference, []string) {
	kind, deadline := found[0].kind(), time.Now().Add(5**patience)
	for size := max(len(sequence)/2, 1); size > 0; size /= 2 {
		for i := 0; i < len(sequence) && time.Now().Before(deadline); {
			shorter := slices.Concat(sequence[:i], sequence[min(i+size, len(sequence)):])
			again, steps := g.play(shorter, min(*patience/4, time.Second))
			if slices.ContainsFunc(again, func(d difference) bool { return d.kind() == kind }) {
				found, sequence = again, steps
			} else {
				i += size
			}
		}
	}
	return found, sequence
}
