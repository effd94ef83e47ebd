package dnsname

import (
	"strings"

	"github.com/musterhq/muster/discovery/catalog"
)

// ConsulDC is the data centre name that Consul clients use for an unnamed cluster.
const ConsulDC = "dc1"

// CutDC splits a name that is relative to the zone into the label that may name a data centre, and
// the labels before it. If the name has no such label, dc is empty and rest is the whole name.
//
// The label certainly names a data centre in X.eu.dc. In Consul's forms X.service.eu and X.node.eu,
// and in eu alone, it does so only if there is such a data centre.
func CutDC(rel string) (rest, dc string, certain bool) {
	rest, dc = cutLast(rel)
	switch _, before := cutLast(rest); {
	case dc == "dc":
		rest, dc = cutLast(rest)
		return rest, dc, true
	case rest != "" && before != "service" && before != "node", CutOf(rel) != "":
		return rel, "", false
	}
	return rest, dc, false
}

// cutLast splits off a name's last label.
func cutLast(name string) (rest, label string) {
	i := strings.LastIndexByte(name, '.')
	return name[:max(i, 0)], name[i+1:]
}

// SnapshotIn is like Snapshot.In. In addition, if the local cluster has no data centre name, the
// name ConsulDC selects the local cluster.
func SnapshotIn(s *catalog.Snapshot, dc string) (*catalog.Snapshot, error) {
	switch {
	case dc == "":
		return nil, catalog.ErrUnknownDC
	case dc == ConsulDC && s.DC() == "":
		return s, nil
	}
	return s.In(dc)
}
