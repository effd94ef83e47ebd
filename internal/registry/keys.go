package registry

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/musterhq/muster/internal/keyspace"
)

// Prefix is the common prefix of all registry keys, "/muster/v1/". Every prefix below it also ends in
// a slash, so that namespace "user" never matches "user-admin".
const Prefix = keyspace.Registry

// Leased returns the prefixes of the keys that are attached to registrars' leases, with the
// instance prefix first. If too many leases would expire at once, the cluster temporarily extends
// the leases that have only such keys.
func Leased() []string {
	return []string{keyspace.Instances, keyspace.Health, keyspace.Suspects, keyspace.Held}
}

// SuspectMark is the prefix of the keys with which the cluster marks leases as suspect. The holder
// of a suspect lease has gone silent, but the cluster has not revoked the lease yet.
const SuspectMark = keyspace.Suspects

// ParseSuspect returns the lease that key marks as suspect, and reports whether key is such a
// marker.
func ParseSuspect(key string) (lease int64, ok bool) {
	id, ok := strings.CutPrefix(key, keyspace.Suspects)
	if !ok {
		return 0, false
	}
	n, err := strconv.ParseUint(id, 16, 64)
	return int64(n), err == nil
}

// Ref names an instance.
type Ref struct{ NS, Svc, ID string }

func (r Ref) String() string { return r.NS + "/" + r.Svc + "/" + r.ID }

// InstanceKey returns the key of the instance's record.
func (r Ref) InstanceKey() string { return keyspace.Instances + r.NS + "/" + r.Svc + "/" + r.ID }

// HealthKey returns the key of the instance's health record.
func (r Ref) HealthKey() string { return keyspace.Health + r.NS + "/" + r.Svc + "/" + r.ID }

// OverrideKey returns the key of the instance's [Override].
func (r Ref) OverrideKey() string { return keyspace.Overrides + r.NS + "/" + r.Svc + "/" + r.ID }

// NoteKey returns the key of the instance's [Note].
func (r Ref) NoteKey() string { return keyspace.Notes + r.NS + "/" + r.Svc + "/" + r.ID }

func (r Ref) keptKey() string { return keyspace.Kept + r.String() }

// NodeOverrideKey returns the key of the override for a whole node.
func NodeOverrideKey(node string) string { return keyspace.NodeOverrides + node }

// ParseService parses a case-insensitive service name: "web", or "web.shop" for the namespace shop.
func ParseService(s string) (ns, svc string, err error) {
	svc, ns, hasNS := strings.Cut(strings.ToLower(s), ".")
	if !hasNS {
		ns = DefaultNamespace
	}
	var p problems
	stored := Label(svc)
	if strings.ContainsAny(svc, "_: ") {
		p.add("service", fmt.Sprintf("%q is not a DNS label", clip(svc)), "use only a–z, 0–9 and -; an agent registers this name as "+stored)
	} else {
		p.name("service", svc)
	}
	p.name("namespace", ns)
	return ns, svc, p.err()
}

// ParseRef parses a case-insensitive instance name: "web/web-1", or "web.shop/web-1" for the
// namespace shop.
func ParseRef(s string) (Ref, error) {
	service, id, ok := strings.Cut(strings.ToLower(s), "/")
	if !ok {
		return Ref{}, &FieldError{"instance", fmt.Sprintf("%q has no instance ID", clip(s)), "use the form SERVICE/ID, such as web/web-1"}
	}
	ns, svc, err := ParseService(service)
	var p problems
	p.name("instance", id)
	return Ref{NS: ns, Svc: svc, ID: id}, errors.Join(err, p.err())
}

// ServiceKey returns the key of a service's policy.
func ServiceKey(ns, name string) string { return keyspace.Services + ns + "/" + name }

// instancesPrefix returns the prefix under base for one service, one namespace (svc empty) or all
// instances (both empty).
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

// Kind is the type of record that a key under Prefix holds.
type Kind uint8

// The kinds of keys.
const (
	// KindOther is any other key, such as a note or a key of a newer release.
	KindOther Kind = iota
	KindService
	KindInstance
	KindHealth
	KindOverride
	KindNodeOverride
)

// ParseKey returns the kind of a key and the instance that it refers to. For KindService, the Ref's
// ID is empty. For KindNodeOverride, only ID is set and holds the node name. ParseKey returns an
// error for a malformed key under a known prefix.
func ParseKey(key string) (Kind, Ref, error) {
	var kind Kind
	var rest string
	switch {
	case strings.HasPrefix(key, keyspace.Instances):
		kind, rest = KindInstance, key[len(keyspace.Instances):]
	case strings.HasPrefix(key, keyspace.Health):
		kind, rest = KindHealth, key[len(keyspace.Health):]
	case strings.HasPrefix(key, keyspace.Overrides):
		kind, rest = KindOverride, key[len(keyspace.Overrides):]
	case strings.HasPrefix(key, keyspace.NodeOverrides):
		node := key[len(keyspace.NodeOverrides):]
		if !isName(node) {
			return KindNodeOverride, Ref{}, fmt.Errorf("key %q: %w: want %s<node>, where <node> is a lower-case DNS label", key, ErrInvalid, keyspace.NodeOverrides)
		}
		return KindNodeOverride, Ref{ID: node}, nil
	case strings.HasPrefix(key, keyspace.Services):
		kind, rest = KindService, key[len(keyspace.Services):]
	default:
		return KindOther, Ref{}, nil
	}
	prefix := strings.TrimSuffix(key, rest)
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
		return kind, Ref{}, fmt.Errorf("key %q: %w: want %s<ns>/<svc>[/<id>], where each name is a lower-case DNS label", key, ErrInvalid, prefix)
	}
	return kind, ref, nil
}
