package consul

import (
	"bytes"
	"cmp"
	"encoding/json"
	"math/rand/v2"

	"github.com/musterhq/muster/internal/registry/consuldef"
	"github.com/musterhq/muster/registrar/internal/consulview"
)

// Each request with the parameter "near" gets its own order. Such requests share the encoded
// instances, and only rearrange them.

// An instanceName identifies an instance of a service in each form of a lookup's result.
type instanceName struct{ node, id string }

// A zonedList is the result of a lookup, with the zones of its instances.
type zonedList struct {
	list  any
	zones map[instanceName]string
}

// zonedJSON holds the elements of a list that describe one instance, separated by commas.
type zonedJSON struct {
	zone string
	json []byte
}

func zonesOf(entries []consulview.Entry) map[instanceName]string {
	zones := make(map[instanceName]string, len(entries))
	for _, e := range entries {
		own := cmp.Or(e.Service.Locality, e.Node.Locality, &consuldef.Locality{})
		zones[instanceName{e.Node.Node, e.Service.ID}] = cmp.Or(own.Zone, e.Node.Meta["zone"])
	}
	return zones
}

// encode returns the encoded list, and the parts of it that describe each instance.
func (z zonedList) encode(r *request) (data []byte, instances []zonedJSON, err error) {
	switch list := z.list.(type) {
	case []consulview.Entry:
		instances, err = encodeByInstance(list, z.zones, func(e *consulview.Entry) instanceName {
			return instanceName{e.Node.Node, e.Service.ID}
		})
	case []catalogEntry:
		instances, err = encodeByInstance(list, z.zones, func(e *catalogEntry) instanceName {
			return instanceName{e.Node, e.ServiceID}
		})
	case []consulview.Check:
		instances, err = encodeByInstance(list, z.zones, func(c *consulview.Check) instanceName {
			return instanceName{c.Node, c.ServiceID}
		})
	}
	if err != nil {
		return nil, nil, err
	}
	if len(instances) < 2 {
		data, err = r.encode(z.list)
		return data, nil, err
	}

	data = joinInstances(instances)
	rest := data
	for i := range instances { // share the memory of data
		n := len(instances[i].json)
		instances[i].json, rest = rest[1:1+n], rest[1+n:]
	}
	return data, instances, nil
}

func encodeByInstance[T any](list []T, zones map[instanceName]string, name func(*T) instanceName) ([]zonedJSON, error) {
	var instances []zonedJSON
	for i := range list {
		element, err := json.Marshal(&list[i])
		if err != nil {
			return nil, err
		}
		if i > 0 && name(&list[i]) == name(&list[i-1]) {
			last := &instances[len(instances)-1]
			last.json = append(append(last.json, ','), element...)
		} else {
			instances = append(instances, zonedJSON{zones[name(&list[i])], element})
		}
	}
	return instances, nil
}

// joinInstances returns a JSON array. The list must not be empty.
func joinInstances(instances []zonedJSON) []byte {
	size := 1
	for _, i := range instances {
		size += 1 + len(i.json)
	}
	data := make([]byte, 0, size)
	for _, i := range instances {
		data = append(append(data, ','), i.json...)
	}
	data[0] = '['
	return append(data, ']')
}

// zoneFirst returns a body with the instances in zone followed by the others. It shuffles both
// groups, because clients that send the "near" parameter use only the first few entries.
func (b *body) zoneFirst(r *request, zone string) (*body, error) {
	var near, far []zonedJSON
	for _, i := range rand.Perm(len(b.instances)) {
		if b.instances[i].zone == zone {
			near = append(near, b.instances[i])
		} else {
			far = append(far, b.instances[i])
		}
	}

	data := joinInstances(append(near, far...))
	if r.query.Has("pretty") {
		var indented bytes.Buffer
		if err := json.Indent(&indented, data, "", prettyIndent); err != nil {
			return nil, err
		}
		data = append(indented.Bytes(), '\n')
	}
	return newBody(b.version, func() ([]byte, error) { return data, nil }), nil
}
