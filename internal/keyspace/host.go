package keyspace

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// closedPrefixes lists the prefixes below which roles do not apply to a host's writes. They are in
// order, and none contains another.
var closedPrefixes = func() (prefixes []string) {
	for _, k := range Kinds {
		if k.Host != HostByRole {
			prefixes = append(prefixes, k.Prefix)
		}
	}
	slices.Sort(prefixes)
	return slices.DeleteFunc(slices.Compact(slices.Clone(prefixes)), func(p string) bool {
		return slices.ContainsFunc(prefixes, func(outer string) bool { return outer != p && strings.HasPrefix(p, outer) })
	})
}()

// A Host is an enrolled agent.
//
// A host reads the registry, the replicas of other data centres, the stored DNS records and its own
// host record. [Kind.Host] says which keys it may write.
//
// The service must be one that the host's token allows, unless the host deletes a key of its own
// existing instance. Except for the host's own two records, each put that no role grants needs a
// lease and a value. These keys therefore never outlive its leases, and the rules need not predict
// what a put would inherit from the stored key.
//
// The ID of a host's lease contains the number of its identity, so the lease has an owner even
// while it has no keys.
type Host struct {
	Node     string
	Number   uint32   // see enroll.Identity
	Services []string // see enroll.Rights
	Group    string
	// Local is set if the Host stands for the programs that act with the host's local roles. It
	// holds the keys that those roles may write. Such programs need both a role and the host's
	// permission for each write. They use ordinary leases, and read only what their roles grant.
	Local *interval.Set
	// UnixUser is set if those programs call the agent's socket. Local then includes the keys of that
	// user's services.
	UnixUser string
}

// A Refusal says which rule a request breaks, and what to do about it.
type Refusal string

func (r Refusal) Error() string { return string(r) }

func refuse(format string, args ...any) error { return Refusal(fmt.Sprintf(format, args...)) }

// Reads returns the ranges that the host may read without any role.
func (h *Host) Reads() []interval.Range {
	return []interval.Range{
		interval.Prefix([]byte(Registry)), interval.Prefix([]byte(Replicas)), interval.Prefix([]byte(DNSRecords)),
		interval.Point([]byte(Hosts + h.Node)),
	}
}

// Writes returns the ranges that the host may write without further conditions, given the ranges
// that its roles grant.
func (h *Host) Writes(granted interval.Set) []interval.Range {
	var ranges []interval.Range
	for i := range Kinds {
		if k := &Kinds[i]; k.Host == HostOwnRecord && h.checkRole([]byte(k.Prefix+h.Node)) == nil {
			ranges = append(ranges, interval.Point([]byte(k.Prefix+h.Node)))
		}
	}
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
	if k, _ := kindOf(key); k.Host == HostByRole {
		return nil
	}
	if err := h.checkRole(key); err != nil {
		return err
	}
	return refuse("node %s may change only its own record and instances, whatever its roles: use a user or a client's profile", h.Node)
}

// classify returns the rule that puts conditions on the host's writes of a key, or HostByRole if the
// result of Writes decides. For the keys of an instance, it also returns NS/SVC/ID.
func (h *Host) classify(key []byte) (c HostRule, ref []byte) {
	switch k, path := kindOf(key); k.Host {
	case HostOwnInstance, HostOwnDependent:
		labels := 3
		if k.Prefix == Held {
			labels = 4
		}
		if isPath(path, labels) {
			return k.Host, k.instance(path)
		}
	case HostOwnOverride, HostOwnNote:
		if string(path) == h.Node {
			return k.Host, nil
		}
	}
	return HostByRole, nil
}

// isPath reports whether path consists of n DNS labels that are separated by slashes.
func isPath(path []byte, n int) bool {
	for label := range bytes.SplitSeq(path, []byte("/")) {
		n--
		if !enroll.IsNodeName(string(label)) {
			return false
		}
	}
	return n == 0
}

// Governs reports whether the host's permission to write the single key has conditions. If so,
// CheckKey and CheckWrites decide. Otherwise the result of Writes does.
func (h *Host) Governs(key []byte) bool {
	c, _ := h.classify(key)
	return c != HostByRole
}

// CheckKey returns a Refusal if key belongs to a service that the host may not register.
func (h *Host) CheckKey(key []byte) error {
	_, ref := h.classify(key)
	return cmp.Or(h.checkRole(key), h.checkService(ref))
}

// checkRole returns a Refusal if h stands for local programs whose roles may not write key.
func (h *Host) checkRole(key []byte) error {
	if h.Local == nil || h.Local.Contains(key) {
		return nil
	}
	_, ref := h.classify(key)
	switch {
	case ref != nil && h.UnixUser != "":
		return h.refuseUnixUser(ref)
	case h.UnixUser != "":
		return refuse("%s on %s may not write %.200s: give it a role with %s", h.UnixUser, h.Node, key,
			h.adviseGrant("--local-role ROLE"))
	case ref == nil:
		return refuse("no local role of the host group %s may write %.200s: give the group one with %s",
			h.Group, key, h.adviseGrant("--local-role ROLE"))
	}

	services, grant := "--services "+termescape.ShellWord(serviceName(serviceOf(ref))), "--local-role ROLE"
	if !enroll.AllowsService(h.Services, serviceOf(ref)) {
		grant += " " + services
	}
	return refuse("no local role of the host group %s may write %.200s: give the group one with %s and %s",
		h.Group, key, termescape.Command("muster ctl role add ROLE --for app %s", services), h.adviseGrant(grant))
}

// refuseUnixUser names the one command that lets the Unix user register an instance.
func (h *Host) refuseUnixUser(ref []byte) error {
	name := serviceName(serviceOf(ref))
	return refuse("%s on %s may not register %s: run %s", h.UnixUser, h.Node, name,
		h.adviseGrant("--services "+termescape.ShellWord(name)))
}

// adviseGrant returns the command that grants rights to the host's group, or to its Unix user.
func (h *Host) adviseGrant(flags string) string {
	if h.UnixUser != "" {
		flags += " --unix-user " + termescape.ShellWord(h.UnixUser)
	}
	return termescape.Command("muster ctl host-group grant %s %s", h.Group, flags)
}

// serviceOf returns the NS/SVC in a reference that classify has returned.
func serviceOf(ref []byte) string { return string(ref[:bytes.LastIndexByte(ref, '/')]) }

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
	if h.UnixUser != "" {
		return h.refuseUnixUser(ref)
	}
	names := make([]string, len(h.Services))
	for i, s := range h.Services {
		names[i] = serviceName(s)
	}
	allowed := "no services"
	if len(names) > 0 {
		allowed = "only " + strings.Join(names, ", ")
	}
	name := serviceName(string(service))
	if h.Group != "" {
		return refuse("node %s may register %s: to add %s, run %s", h.Node, allowed, name,
			h.adviseGrant("--services "+termescape.ShellWord(name)))
	}
	list := termescape.ShellWord(strings.Join(append(names, name), ","))
	return refuse("node %s may register %s: to add %s, restart the agent with a token from %s", h.Node, allowed, name,
		termescape.Command("muster ctl token create --for agent --name %s --services %s", h.Node, list))
}

// CheckDelete is CheckKey for a delete. A host may remove its own instances of any service, so that
// they do not stay in traffic after it has lost the right to update them.
func (h *Host) CheckDelete(store Store, key []byte) error {
	refusal := h.CheckKey(key)
	if refusal != nil && h.checkRole(key) == nil {
		_, ref := h.classify(key)
		// An agent tests a local program's role by deleting a key, so a missing one needs only that role.
		_, _, stored := store(key)
		if exists, err := h.checkStored(store, ref); err == nil && (exists || h.Local != nil && !stored) {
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

// AdviseRole returns the commands that let the Unix user read and write more keys.
func (h *Host) AdviseRole() string {
	return fmt.Sprintf("to give %s on %s the keys below PREFIX/, run %s and %s", h.UnixUser, h.Node,
		termescape.Command("muster ctl role add NAME --for app --prefix PREFIX/"), h.adviseGrant("--local-role NAME"))
}
