package settings

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/configrecord"
)

// A Purpose describes a usual role, as the flags of "role add" do.
type Purpose struct {
	For                string
	Prefixes, Services []string
	// Config and Publish are the prefixes of the settings that the role reads, and that it publishes.
	Config, Publish []string
}

// Purposes returns the values of Purpose.For.
func Purposes() []string { return []string{"app", "viewer", "metrics", "operator", "auditor"} }

// Prefixes holds the key prefixes that a role may read, and those that it may also write.
type Prefixes struct {
	Read, Write []string
	Auditor     bool // the role also lists everyone's rights
}

// Permissions returns one permission for each prefix, and the one that marks an auditor.
func (p Prefixes) Permissions() (list []*authpb.Permission) {
	if p.Auditor {
		list = append(list, auth.AuditPermission())
	}
	read := MissingFrom(p.Read, p.Write)
	for i, prefix := range slices.Concat(read, p.Write) {
		r := prefixRange(prefix)
		perm := &authpb.Permission{Key: []byte(r.key), RangeEnd: []byte(r.end)}
		if i >= len(read) {
			perm.PermType = authpb.Permission_READWRITE
		}
		list = append(list, perm)
	}
	return list
}

// Expand returns the prefixes of the named role. The zero Purpose has none.
func (p Purpose) Expand(role string) (r Prefixes, err error) {
	if p.For != "" || len(p.Prefixes)+len(p.Services) > 0 {
		if r, err = p.expandFor(role); err != nil {
			return r, err
		}
	}
	for _, prefix := range slices.Concat(p.Config, p.Publish) {
		if err := checkConfigPrefix(prefix); err != nil {
			return r, err
		}
	}

	for _, prefix := range p.Config {
		r.Read = append(r.Read, prefix, configrecord.Offers+prefix)
		r.Write = append(r.Write, configrecord.Reports+prefix)
	}
	if len(p.Publish) > 0 { // the readers' instances can veto a rollout
		r.Read = append(r.Read, MissingFrom(keyspace.LookupPrefixes(), r.Read)...)
	}
	for _, prefix := range p.Publish {
		r.Read = append(r.Read, configrecord.Reports+prefix)
		r.Write = append(r.Write, prefix, configrecord.Offers+prefix)
	}
	return r, nil
}

func (p Purpose) expandFor(role string) (Prefixes, error) {
	r := Prefixes{Read: keyspace.LookupPrefixes()}
	switch {
	case !slices.Contains(Purposes(), p.For):
		return r, errors.New("specify the role's purpose with --for app, viewer, metrics, operator or auditor")
	case (p.For == "operator" || p.For == "auditor") && len(p.Prefixes)+len(p.Services) > 0:
		return r, fmt.Errorf("--for %s takes no --prefix or --services: grant those with another role", p.For)
	case p.For != "app" && len(p.Services) > 0, p.For == "metrics" && len(p.Prefixes) > 0:
		return r, errors.New("only --for app takes --services, and --for metrics takes no --prefix")
	case p.For == "metrics":
		r.Read = append(r.Read, keyspace.Hosts, keyspace.Vanished)
	case p.For == "operator":
		// The rest of keyspace.Root names applications' keys, in Consul's records and the cursors of links.
		r.Read = append(r.Read, keyspace.Hosts, keyspace.Backups, keyspace.DNSRecords)
		r.Write = []string{
			keyspace.Overrides, keyspace.NodeOverrides, keyspace.Notes, keyspace.NodeNotes, keyspace.Vanished,
		}
	case p.For == "auditor":
		r.Read, r.Auditor = append(r.Read, keyspace.DNSRecords), true
	case p.For == "viewer" && len(p.Prefixes) == 0:
		r.Read = []string{""}
	case p.For == "viewer":
		r.Read = append([]string{keyspace.Root, keyspace.DNSRecords}, p.Prefixes...)
		for _, prefix := range p.Prefixes {
			if configrecord.CheckKey(prefix) == nil { // "app#" would cover the reports of "app"
				r.Read = append(r.Read, configrecord.Offers+prefix, configrecord.Reports+prefix)
			}
		}
	case len(p.Prefixes) == 0:
		r.Write = []string{role + "/"}
	default:
		r.Write = slices.Clone(p.Prefixes)
	}
	for _, prefix := range r.Write {
		if strings.HasPrefix(keyspace.Instances, prefix) {
			return r, fmt.Errorf("--prefix %s includes %s, so the app could change every service: "+
				"use a prefix of its own, such as %s/", prefix, keyspace.Instances, role)
		}
	}

	patterns, err := ParseServices(p.Services)
	for _, pattern := range patterns {
		r.Write = append(r.Write, keyspace.ServicePrefixes(pattern)...)
	}
	return r, err
}

func checkConfigPrefix(prefix string) error {
	for _, own := range []string{keyspace.Root, configrecord.Root} {
		if interval.Prefix([]byte(prefix)).Overlaps(interval.Prefix([]byte(own))) {
			return fmt.Errorf("the prefix %s overlaps Muster's keys under %s: use one such as settings/", prefix, own)
		}
	}
	return configrecord.CheckKey(prefix)
}
