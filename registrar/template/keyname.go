package template

import (
	"cmp"
	"errors"
	"fmt"
	"path"
	"strings"

	"github.com/musterhq/muster/internal/base/lazyregexp"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/registrar/internal/consulview"
	"github.com/musterhq/muster/sdk"
)

// consul-template ignores a leading slash in the name of a key, and reads a suffix such as @dc1 as
// an option. Both are also valid parts of a key that an etcd client wrote. A name is therefore read
// literally first, and by consul-template's rules only if that finds nothing.

// keyForm matches [/]KEY[?PARAMETERS][@DC]. Data centre names have no dots, so a name that ends in
// a mail address has no DC.
var keyForm = lazyregexp.New(`(?s)^/*(.*?)(?:\?((?:ns|partition|peer|sameness-group)=[\w=&-]*))?(?:@([\w-]+))?$`)

// consulKey returns the key that name means in consul-template.
func (p *pass) consulKey(name string) (string, error) {
	m := keyForm.FindStringSubmatch(name)
	ns, err := parseParameters(m[2])
	local := consulview.Datacenter(p.snap)
	switch {
	case err != nil:
		return "", err
	case ns != registry.DefaultNamespace:
		return "", fmt.Errorf("%q selects a namespace, but keys have no namespaces: remove the parameter ns", name)
	case m[3] != "" && !strings.EqualFold(m[3], local):
		return "", fmt.Errorf("%q selects another data centre, whose keys cannot be read: copy the key to this cluster, "+
			"or append @%s if the suffix is part of the key's name", name, local)
	}
	return m[1], nil
}

// cleanKey returns the key that Consul reads when it is asked for key. Consul redirects a request
// whose path has an empty segment, "." or "..".
func cleanKey(key string) string {
	clean := path.Clean("/" + key)[1:]
	if clean != "" && strings.HasSuffix(key, "/") {
		clean += "/"
	}
	return clean
}

// lookUp calls read with name and, if that finds nothing, with the key that name means in
// consul-template. It reports a missing permission only if it may read neither. A folder's name is
// not cleaned, because consul-template's listings do not work with such names.
func lookUp[T any](p *pass, name string, isFolder bool, read func(key string) ([]T, error)) ([]T, error) {
	if name == "" {
		return nil, nil
	}
	found, err := read(name)
	denied := errors.Is(err, sdk.ErrPermissionDenied)
	if len(found) > 0 || err != nil && !denied {
		return found, err
	}
	key, badName := p.consulKey(name)
	if !isFolder {
		key = cleanKey(key)
	}
	if badName != nil || key == name {
		return nil, cmp.Or(badName, err)
	}
	if found, err = read(key); errors.Is(err, sdk.ErrPermissionDenied) && !denied {
		return nil, nil
	}
	return found, err
}
