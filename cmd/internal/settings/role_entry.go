package settings

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/files/yamlfile"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/configrecord"
)

// A roleEntry has the flags of "role set", and the permissions that those cannot express.
type roleEntry struct {
	For         string            `yaml:"for"`
	Prefix      []string          `yaml:"prefix"`
	Services    []string          `yaml:"services"`
	Config      []string          `yaml:"config"`
	Publish     []string          `yaml:"publish"`
	Read        []string          `yaml:"read"`
	Write       []string          `yaml:"write"`
	Permissions []permissionEntry `yaml:"permissions"`
}

// A permissionEntry has the arguments of "role grant-permission".
type permissionEntry struct {
	Type    string  `yaml:"type"`
	Key     *string `yaml:"key"`
	End     string  `yaml:"end"`
	Prefix  bool    `yaml:"prefix"`
	FromKey bool    `yaml:"from-key"`
}

func parseRole(f yamlfile.Field) (string, permissions, error) {
	var e roleEntry
	if err := f.Decode(&e); err != nil {
		return f.Name, nil, err
	}
	switch {
	case f.Name == auth.Root:
		return f.Name, nil, errors.New("this role is built in, and has all permissions: remove the entry")
	case f.Name == "":
		return f.Name, nil, errors.New("a role needs a name")
	case e.Prefix != nil && len(e.Prefix) == 0:
		return f.Name, nil, errors.New("prefix is empty: list a prefix, or remove the field to get the default")
	}

	if err := requireTexts(f); err != nil {
		return f.Name, nil, err
	}

	r, err := Purpose{e.For, e.Prefix, e.Services, e.Config, e.Publish}.Expand(f.Name)
	if err != nil {
		return f.Name, nil, err
	}
	p := newPermissions(r.Permissions(), Prefixes{Read: e.Read, Write: e.Write}.Permissions())
	raw, _ := f.Field("permissions")
	for i, perm := range e.Permissions {
		raw.Line = raw.Items[i].Line
		err = errors.Join(err, perm.grantTo(p, raw))
		if perm.Prefix { // a single key may hold any text
			err = errors.Join(err, raw.Items[i].CheckTyping(nil))
		}
	}
	return f.Name, p, err
}

func (e permissionEntry) grantTo(p permissions, at yamlfile.Field) error {
	t, ok := authpb.Permission_Type_value[strings.ToUpper(e.Type)]
	switch {
	case !ok:
		return fieldError(at, fmt.Sprintf("invalid type %.20q", e.Type), "use read, write or readwrite")
	case e.Key == nil:
		return fieldError(at, "the key is missing", `add it; key: "" with prefix: true means all keys`)
	case (e.Prefix && e.FromKey) || (e.End != "" && (e.Prefix || e.FromKey)):
		return fieldError(at, "end, prefix and from-key exclude each other", "keep one")
	}

	r := keyRange{*e.Key, e.End}
	if e.Prefix || e.FromKey {
		r = prefixRange(r.key)
	}
	if e.FromKey {
		r.end = unbounded
	}
	if r.isEmpty() {
		return fieldError(at, "the range holds no key", "specify a key, and an end that sorts after it")
	}
	p.grant(r, authpb.Permission_Type(t))
	return nil
}

func printRole(p permissions) string {
	purpose, rest := inferPurpose(p)
	var f, raw fields
	var other Prefixes
	for _, r := range rest.ranges() {
		switch t := rest[r]; {
		case r != prefixRange(r.key) || t == authpb.Permission_WRITE:
			raw = append(raw, "  - "+printPermission(r, t))
		case t == authpb.Permission_READ:
			other.Read = append(other.Read, r.key)
		default:
			other.Write = append(other.Write, r.key)
		}
	}

	if purpose.For != "" {
		f.add("for", purpose.For)
	}
	f.addList("prefix", purpose.Prefixes)
	f.addList("services", purpose.Services)
	f.addList("config", purpose.Config)
	f.addList("publish", purpose.Publish)
	f.addList("read", other.Read)
	f.addList("write", other.Write)
	if len(raw) > 0 {
		f = slices.Concat(f, fields{"permissions:"}, raw)
	}
	return f.block()
}

func printPermission(r keyRange, t authpb.Permission_Type) string {
	if r == prefixRange("") {
		r.key = ""
	}
	f := fields{"type: " + strings.ToLower(t.String()), "key: " + scalar(r.key)}
	switch r.end {
	case "":
	case prefixRange(r.key).end:
		f.add("prefix", "true")
	case unbounded:
		f.add("from-key", "true")
	default:
		f.add("end", scalar(r.end))
	}
	return f.inline()
}

// inferPurpose splits p into a purpose and the remaining permissions. A role does not remember its
// purpose, but reads better with one.
func inferPurpose(p permissions) (purpose Purpose, rest permissions) {
	rest = maps.Clone(p)
	// take reports whether p has exactly the permissions of part, and then removes them from rest.
	take := func(part Purpose) bool {
		prefixes, err := part.Expand("")
		needed := newPermissions(prefixes.Permissions())
		fits := err == nil
		for r, t := range needed {
			has, ok := p[r]
			fits = fits && ok && has == t
		}
		for r := range needed {
			if fits {
				delete(rest, r)
			}
		}
		return fits
	}

	for _, r := range p.ranges() {
		if prefix, ok := strings.CutPrefix(r.key, configrecord.Offers); ok {
			if take(Purpose{Config: []string{prefix}}) {
				purpose.Config = append(purpose.Config, prefix)
			} else if take(Purpose{Publish: []string{prefix}}) {
				purpose.Publish = append(purpose.Publish, prefix)
			}
		}
	}

	for _, kind := range []string{"auditor", "operator"} {
		if take(Purpose{For: kind}) {
			purpose.For = kind
			return purpose, rest
		}
	}
	for _, kind := range []string{"app", "viewer"} {
		for _, r := range rest.ranges() {
			isOwn := strings.HasPrefix(r.key, keyspace.Root) || r.key == keyspace.DNSRecords ||
				strings.HasPrefix(r.key, configrecord.Root)
			if !isOwn && r == prefixRange(r.key) && take(Purpose{For: kind, Prefixes: []string{r.key}}) {
				purpose.For, purpose.Prefixes = kind, append(purpose.Prefixes, r.key)
			}
		}
		if purpose.For != "" {
			break
		}
	}
	for _, kind := range []string{"viewer", "metrics"} {
		if purpose.For == "" && take(Purpose{For: kind}) {
			purpose.For = kind
		}
	}

	for _, r := range rest.ranges() {
		path, ok := strings.CutPrefix(r.key, keyspace.Instances)
		// The pattern for all services would hide the others.
		if !ok || purpose.For != "app" || slices.Contains(purpose.Services, "*") {
			continue
		}
		names := ServiceNames([]string{strings.Join(strings.Split(path+AllServices, "/")[:2], "/")})
		if take(Purpose{For: "app", Prefixes: purpose.Prefixes[:1], Services: names}) {
			purpose.Services = append(purpose.Services, names...)
		}
	}
	purpose.Services = slices.Compact(purpose.Services)
	return purpose, rest
}
