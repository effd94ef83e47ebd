package consul

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/registry/consuldef"
	"github.com/musterhq/muster/registrar/internal/consulview"
)

// This file compares the services that both agents read from files, which a copy cannot change.

// filesSource is the source name of the services in the agent's directory.
const filesSource = "files"

const fileRemedy = "make the file agree and run 'consul reload'; or, if a program changes the service, register it " +
	"with its checks at Consul's /v1/agent/service/register, " + removeFromFile

const removeFromFile = "remove it from the file (delete a file that becomes empty), and run 'consul reload'"

func (c *copier) isFromFile(s consuldef.Subject) bool {
	service := c.services[s.Service]
	return s.Kind == consuldef.KindService && service != nil && service.Source == filesSource &&
		c.registration(s.Service) == nil
}

// compareWithFile returns an error if a service differs in Consul from its file.
func (c *copier) compareWithFile(ctx context.Context, s consuldef.Subject) (changed bool, _ error) {
	o := c.originals[s]
	var theirs *consulview.Service // nil if Consul does not list the service
	if err := json.Unmarshal(o.Definition, &theirs); err != nil || theirs == nil {
		return false, err
	}
	entry, given := consulview.Local(c.services[s.Service].Instance)
	ours := &entry.Service
	if given.NoAddress {
		ours.Address = ""
	}

	var differences []string
	note := func(same bool, format string, inConsul, inFile any) {
		if !same {
			differences = append(differences, "Consul has "+fmt.Sprintf(format, inConsul, inFile))
		}
	}
	note(c.sameAddress(ctx, theirs.Address, ours.Address), "address %q instead of %q", theirs.Address, ours.Address)
	note(portOf(theirs) == ours.Port, "port %d instead of %d", portOf(theirs), ours.Port)
	note(slices.Equal(tagsOf(theirs), tagsOf(ours)), "tags %q instead of %q", tagsOf(theirs), tagsOf(ours))
	if !o.Written.IsZero() { // a program has registered the service over the file's
		weights := cmp.Or(theirs.Weights, consulview.Weights{Passing: 1, Warning: 1})
		note(weights.Passing == ours.Weights.Passing, "weight %d instead of %d", weights.Passing, ours.Weights.Passing)
		note(maps.Equal(theirs.Meta, ours.Meta), "meta %q instead of %q", theirs.Meta, ours.Meta)
	}

	remedy := fileRemedy
	if len(o.Checks) > 0 {
		differences = append(differences, "a program has registered checks for it")
		remedy = removeFromFile
	}
	if len(differences) == 0 {
		return false, nil
	}
	return false, fmt.Errorf("a file defines it, but %s: %s", strings.Join(differences, ", and "), remedy)
}

// sameAddress compares two addresses of a service, where an empty one means the node's.
func (c *copier) sameAddress(ctx context.Context, a, b string) bool {
	if (a == "") == (b == "") {
		return a == b
	}
	ctx, cancel := context.WithTimeout(ctx, copyTime)
	defer cancel()
	node, err := c.cfg.Registrar.NodeAddr(ctx)
	return err == nil && node == cmp.Or(a, b)
}

func portOf(s *consulview.Service) int {
	if k := slices.IndexFunc(s.Ports, func(p consulview.Port) bool { return p.Default }); k >= 0 {
		return s.Ports[k].Port
	}
	return s.Port
}

func tagsOf(s *consulview.Service) []string {
	return slices.Compact(slices.Sorted(slices.Values(s.Tags)))
}
