package discovery

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
)

// The key space. Every prefix ends in a slash, so that namespace "user" never matches "user-admin".
const (
	// Prefix is the root of everything the registry stores.
	Prefix         = "/muster/v1/"
	servicePrefix  = Prefix + "svc/"
	instancePrefix = Prefix + "inst/"
	healthPrefix   = Prefix + "health/"
	overridePrefix = Prefix + "ovr/"
	nodePrefix     = Prefix + "ovr-node/"
	suspectPrefix  = Prefix + "suspect/"
	notePrefix     = Prefix + "note/"
	nodeNotePrefix = Prefix + "note-node/"
	heldPrefix     = Prefix + "held/"
)

// Leased names to the core what is stored under the leases of registrars: when too many of these would expire at once, those
// that hold nothing else are kept for a while. The keys below the first prefix are the registrations.
func Leased() []string { return []string{instancePrefix, healthPrefix, suspectPrefix, heldPrefix} }

// SuspectMark begins the keys with which the core marks the leases that it keeps.
const SuspectMark = suspectPrefix

// ParseSuspect tells whether a key marks a lease as suspect, and which.
func ParseSuspect(key string) (lease int64, ok bool) {
	id, ok := strings.CutPrefix(key, suspectPrefix)
	if !ok {
		return 0, false
	}
	n, err := strconv.ParseUint(id, 16, 64)
	return int64(n), err == nil
}

// Ref names an instance.
type Ref struct{ NS, Svc, ID string }

func (r Ref) String() string { return r.NS + "/" + r.Svc + "/" + r.ID }

// InstanceKey is where the instance's record is stored.
func (r Ref) InstanceKey() string { return instancePrefix + r.NS + "/" + r.Svc + "/" + r.ID }

// HealthKey is where the instance's health is stored.
func (r Ref) HealthKey() string { return healthPrefix + r.NS + "/" + r.Svc + "/" + r.ID }

// OverrideKey is where an operator's override of the instance is stored.
func (r Ref) OverrideKey() string { return overridePrefix + r.NS + "/" + r.Svc + "/" + r.ID }

// NoteKey is where it is noted who has removed the instance, or what was decided about it, by hand.
func (r Ref) NoteKey() string { return notePrefix + r.NS + "/" + r.Svc + "/" + r.ID }

// NodeOverrideKey is where an operator's override of a whole node is stored.
func NodeOverrideKey(node string) string { return nodePrefix + node }

// ParseService reads a service's name as people write it, in the order of DNS: web, or web.shop in namespace shop. Capital letters
// are the same as small ones, as in DNS.
func ParseService(s string) (ns, svc string, err error) {
	svc, ns, other := strings.Cut(strings.ToLower(s), ".")
	if !other {
		ns = DefaultNamespace
	}
	var p problems
	if stored := Label(svc); strings.ContainsAny(svc, "_: ") {
		p.add("service", fmt.Sprintf("%q is not a DNS label", clip(svc)), "use only a–z, 0–9 and -; an agent registers this name as "+stored)
	} else {
		p.name("service", svc)
	}
	p.name("namespace", ns)
	return ns, svc, p.err()
}

// ParseRef reads an instance's name as people write it: web/web-1, or web.shop/web-1 in namespace shop. Capital letters are the same
// as small ones.
func ParseRef(s string) (Ref, error) {
	service, id, ok := strings.Cut(strings.ToLower(s), "/")
	if !ok {
		return Ref{}, &FieldError{"instance", fmt.Sprintf("%q names none", clip(s)), "write SERVICE/ID, such as web/web-1"}
	}
	ns, svc, err := ParseService(service)
	var p problems
	p.name("instance", id)
	return Ref{NS: ns, Svc: svc, ID: id}, errors.Join(err, p.err())
}

// ServiceKey is where a service's policy is stored.
func ServiceKey(ns, name string) string { return servicePrefix + ns + "/" + name }

// instancesPrefix bounds the instances of one service, of one namespace (svc empty) or of all (both empty).
func instancesPrefix(base, ns, svc string) string {
	switch {
	case ns == "":
		return base
	case svc == "":
		return base + ns + "/"
	default:
		return base + ns + "/" + svc + "/"
	}
}

// Kind tells what a key under Prefix holds.
type Kind uint8

// The kinds.
const (
	// KindOther is a key of the registry that this release doesn't read (notes of what is gone, or newer).
	KindOther Kind = iota
	KindService
	KindInstance
	KindHealth
	KindOverride
	KindNodeOverride
)

// ParseKey tells what a key holds and whose it is. For KindService the Ref's ID is empty, for KindNodeOverride it is the node
// and all there is. A key under one of the known prefixes whose shape or labels are wrong is an error.
func ParseKey(key string) (Kind, Ref, error) {
	var kind Kind
	var rest string
	switch {
	case strings.HasPrefix(key, instancePrefix):
		kind, rest = KindInstance, key[len(instancePrefix):]
	case strings.HasPrefix(key, healthPrefix):
		kind, rest = KindHealth, key[len(healthPrefix):]
	case strings.HasPrefix(key, overridePrefix):
		kind, rest = KindOverride, key[len(overridePrefix):]
	case strings.HasPrefix(key, nodePrefix):
		node := key[len(nodePrefix):]
		if !isName(node) {
			return KindNodeOverride, Ref{}, fmt.Errorf("key %q: %w: want %s<node>, a lower-case LDH label", key, ErrInvalid, nodePrefix)
		}
		return KindNodeOverride, Ref{ID: node}, nil
	case strings.HasPrefix(key, servicePrefix):
		kind, rest = KindService, key[len(servicePrefix):]
	default:
		return KindOther, Ref{}, nil
	}
	var ref Ref
	var ok bool
	ref.NS, rest, ok = strings.Cut(rest, "/")
	if ok && kind == KindService {
		ref.Svc = rest
	} else if ok {
		ref.Svc, ref.ID, ok = strings.Cut(rest, "/")
		ok = ok && isName(ref.ID)
	}
	if !ok || !isName(ref.NS) || !isName(ref.Svc) {
		return kind, Ref{}, fmt.Errorf("key %q: %w: want %s<ns>/<svc>[/<id>] of lower-case LDH labels", key, ErrInvalid, Prefix+kind.segment()+"/")
	}
	return kind, ref, nil
}

func (k Kind) segment() string {
	switch k {
	case KindService:
		return "svc"
	case KindInstance:
		return "inst"
	case KindHealth:
		return "health"
	case KindOverride:
		return "ovr"
	default:
		return "other"
	}
}
