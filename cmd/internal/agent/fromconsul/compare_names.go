package fromconsul

import (
	"context"
	"fmt"
	"strings"
)

// missingNames reports the nodes and prepared queries whose names only Consul resolves.
func (s systems) missingNames(ctx context.Context) (differences []string, _ error) {
	var (
		theirs, ours []node
		queries      []struct{ Name string }
		failing      []struct {
			Node string
			check
		}
	)
	results := map[string]any{"catalog/nodes": &theirs, "query": &queries, "health/state/critical": &failing}
	for path, into := range results {
		if err := s.consul.get(ctx, path, into); err != nil {
			return nil, err
		}
	}
	if err := s.muster.get(ctx, "catalog/nodes", &ours); err != nil {
		return nil, err
	}

	explained := map[string]bool{}
	for _, n := range ours {
		explained[strings.ToLower(n.Node)] = true
	}
	for _, c := range failing {
		if c.showsDeadNode() {
			explained[strings.ToLower(c.Node)] = true
		}
	}
	for _, n := range theirs {
		if !explained[strings.ToLower(n.Node)] {
			differences = append(differences, "node "+n.Node+": only in Consul: "+
				"start Muster's agent there, or run 'muster from-consul copy-external'")
		}
	}
	for _, q := range queries {
		differences = append(differences, fmt.Sprintf("prepared query %q: only in Consul: "+
			"make its clients look up the service, and delete it", q.Name))
	}
	return differences, nil
}
