package settings

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/authpb"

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

// Prefixes holds the key prefixes that a role may read, and those that it may also write.
type Prefixes struct{ Read, Write []string }

// Permissions returns one permission for each prefix.
func (p Prefixes) Permissions() (list []*authpb.Permission) {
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
	for _, prefix := range p.Publish {
		r.Read = append(r.Read, configrecord.Reports+prefix)
		r.Write = append(r.Write, prefix, configrecord.Offers+prefix)
	}
	return r, nil
}

func (p Purpose) expandFor(role string) (Prefixes, error) {
	r := Prefixes{Read: []string{keyspace.Registry, keyspace.Replicas}}
	switch {
	case p.For != "app" && p.For != "viewer" && p.For != "metrics":
		return r, errors.New("specify the role's purpose with --for app, viewer or metrics")
	case p.For != "app" && len(p.Services) > 0, p.For == "metrics" && len(p.Prefixes) > 0:
		return r, errors.New("only --for app takes --services, and --for metrics takes no --prefix")
	case p.For == "metrics":
		r.Read = append(r.Read, keyspace.Hosts, keyspace.Vanished)
	case p.For == "viewer" && len(p.Prefixes) == 0:
		r.Read = []string{""}
	case p.For == "viewer":
		r.Read = append([]string{keyspace.Root, keyspace.DNSRecords}, p.Prefixes...)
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
		path, _, _ := strings.Cut(pattern+"/", "*")
		r.Write = append(r.Write, keyspace.Instances+path, keyspace.Health+path, keyspace.Held+path)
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
