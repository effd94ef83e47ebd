package hostrule

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/identity/enroll"
)

const (
	registryPrefix = "/muster/v1/"
	instancePrefix = registryPrefix + "inst/"
	healthPrefix   = registryPrefix + "health/"
	heldPrefix     = registryPrefix + "held/"
	suspectPrefix  = registryPrefix + "suspect/"
	addressPrefix  = registryPrefix + "node/"
	overridePrefix = registryPrefix + "ovr-node/"
	notePrefix     = registryPrefix + "note-node/"
	recordPrefix   = "/muster/hosts/"
	replicaPrefix  = "/muster/far/"
)

// closedPrefixes lists the prefixes below which roles do not apply to a host's writes, in order.
var closedPrefixes = [...]string{replicaPrefix, recordPrefix, "/muster/link/", registryPrefix, "/muster/vanished/"}

// A Host is an enrolled agent.
type Host struct {
	Node     string
	Number   uint32   // see enroll.Identity
	Services []string // see enroll.Rights
}

// A Refusal says which rule a request breaks, and what to do about it.
type Refusal string

func (r Refusal) Error() string { return string(r) }

func refuse(format string, args ...any) error { return Refusal(fmt.Sprintf(format, args...)) }

// Reads returns the ranges that the host may read without any role.
func (h *Host) Reads() []interval.Range {
	return []interval.Range{
		interval.Prefix([]byte(registryPrefix)), interval.Prefix([]byte(replicaPrefix)), interval.Prefix([]byte("/skydns/")),
		interval.Point([]byte(recordPrefix + h.Node)),
	}
}

// Writes returns the ranges that the host may write without further conditions, given the ranges
// that its roles grant.
func (h *Host) Writes(granted interval.Set) []interval.Range {
	ranges := []interval.Range{interval.Point([]byte(recordPrefix + h.Node)), interval.Point([]byte(addressPrefix + h.Node))}
	from := ""
	for _, prefix := range closedPrefixes {
		ranges = append(ranges, granted.Within(interval.Span([]byte(from), []byte(prefix)))...)
		from, _ = interval.Prefix([]byte(prefix)).End()
	}
	return append(ranges, granted.Within(interval.From([]byte(from)))...)
}

// ExplainClosed explains why a write of key was denied. It returns a Refusal if no role could allow
// the write, and otherwise nil.
func (h *Host) ExplainClosed(key []byte) error {
	if !slices.ContainsFunc(closedPrefixes[:], func(prefix string) bool { return bytes.HasPrefix(key, []byte(prefix)) }) {
		return nil
	}
	return refuse("node %s may change only its own record and instances, whatever its roles: use a user or a client's profile", h.Node)
}

// A class says which conditions apply to a key.
type class uint8

const (
	unconditional class = iota // Host.Writes decides
	instanceKey
	dependentKey // a health key or a held key, which belongs to the owner of its instance
	overrideKey
	noteKey
)

// classify returns the class of a key. For the keys of an instance, it also returns NS/SVC/ID.
func (h *Host) classify(key []byte) (c class, ref []byte) {
	if ref, ok := bytes.CutPrefix(key, []byte(instancePrefix)); ok && isPath(ref, 3) {
		return instanceKey, ref
	}
	if ref, ok := bytes.CutPrefix(key, []byte(healthPrefix)); ok && isPath(ref, 3) {
		return dependentKey, ref
	}
	if path, ok := bytes.CutPrefix(key, []byte(heldPrefix)); ok && isPath(path, 4) {
		return dependentKey, path[:bytes.LastIndexByte(path, '/')]
	}
	if node, ok := bytes.CutPrefix(key, []byte(overridePrefix)); ok && string(node) == h.Node {
		return overrideKey, nil
	}
	if node, ok := bytes.CutPrefix(key, []byte(notePrefix)); ok && string(node) == h.Node {
		return noteKey, nil
	}
	return unconditional, nil
}

// isPath reports whether path consists of n DNS labels that are separated by slashes.
func isPath(path []byte, n int) bool {
	for label := range bytes.SplitSeq(path, []byte("/")) {
		if n--; !enroll.IsNodeName(string(label)) {
			return false
		}
	}
	return n == 0
}

// Governs reports whether the host's permission to write the single key has conditions. If so,
// CheckKey and CheckWrites decide. Otherwise the result of Writes does.
func (h *Host) Governs(key []byte) bool {
	c, _ := h.classify(key)
	return c != unconditional
}

// CheckKey returns a Refusal if key belongs to a service that the host may not register.
func (h *Host) CheckKey(key []byte) error {
	_, ref := h.classify(key)
	return h.checkService(ref)
}

// checkService is CheckKey for a reference that classify has returned.
func (h *Host) checkService(ref []byte) error {
	if ref == nil {
		return nil
	}
	service := ref[:bytes.LastIndexByte(ref, '/')]
	ns := service[:bytes.IndexByte(service, '/')]
	if slices.ContainsFunc(h.Services, func(allowed string) bool {
		whole, isPattern := strings.CutSuffix(allowed, "/*")
		return allowed == string(service) || isPattern && (whole == "*" || whole == string(ns))
	}) {
		return nil
	}
	names := make([]string, len(h.Services))
	for i, s := range h.Services {
		names[i] = serviceName(s)
	}
	allowed := "no services"
	if len(names) > 0 {
		allowed = "only " + strings.Join(names, ", ")
	}
	return refuse("node %s may register %s: to add %s, restart the agent with a token from 'muster ctl token create --for agent --name %s --services %s'",
		h.Node, allowed, serviceName(string(service)), h.Node, strings.Join(append(names, serviceName(string(service))), ","))
}

// CheckDelete is CheckKey for a delete. A host may remove its own instances of any service, so that
// they do not stay in traffic after it has lost the right to update them.
func (h *Host) CheckDelete(store Store, key []byte) error {
	refusal := h.CheckKey(key)
	if refusal != nil {
		_, ref := h.classify(key)
		if exists, err := h.checkStored(store, ref); exists && err == nil {
			return nil
		}
	}
	return refusal
}

// serviceName converts NS/SVC to the form that the flag --services takes.
func serviceName(service string) string {
	ns, svc, _ := strings.Cut(service, "/")
	if ns == "default" && svc != "*" {
		return svc
	}
	return svc + "." + ns
}
