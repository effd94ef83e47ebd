package fromconsul

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/registry/consulnode"
)

func externalCommand(agent Agent) *cobra.Command {
	return &cobra.Command{
		Use:   "copy-external",
		Short: "Copy the nodes that have no agent, with their services",
		Long: `Copies Consul's external nodes once, with their services and checks, but without the credentials
in those checks. It removes nothing. With authentication, set MUSTER_HTTP_TOKEN to NAME:PASSWORD of a
user who may read and write /muster/v1/.`,
		Example: "  sudo -E muster from-consul copy-external",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := openSystems(cmd.Context(), agent)
			if err != nil {
				return err
			}
			return s.copyExternal(cmd)
		},
	}
}

type node struct {
	ID, Node, Address     string
	TaggedAddresses, Meta map[string]string
}

type externalCheck struct {
	check
	Definition definition
}

func (s systems) copyExternal(cmd *cobra.Command) (failure error) {
	var nodes []node
	if err := s.consul.get(cmd.Context(), "catalog/nodes", &nodes); err != nil {
		return err
	}
	if len(nodes) == 0 {
		return fmt.Errorf("%w to Consul's nodes: %s", errDenied, s.consul.remedy)
	}

	copied := 0
	for _, n := range nodes {
		switch external, err := s.copyIfExternal(cmd.Context(), n); {
		case errors.Is(err, errDenied):
			return err
		case err != nil:
			termescape.Fprintf(cmd.ErrOrStderr(), "Warning: cannot copy node %q: %v\n", n.Node, err)
			failure = errIncomplete
		case external:
			termescape.Fprintf(cmd.OutOrStdout(), "copied node %q\n", n.Node)
			copied++
		}
	}
	termescape.Fprintf(cmd.OutOrStdout(), "External nodes copied: %d\n", copied)
	return failure
}

func (s systems) copyIfExternal(ctx context.Context, n node) (external bool, _ error) {
	var checks []externalCheck
	if err := s.consul.get(ctx, "health/node/"+url.PathEscape(n.Node), &checks); err != nil {
		return false, err
	}
	checksOf := map[string][]externalCheck{}
	for _, c := range checks {
		if c.CheckID == consulnode.Serf {
			return false, nil
		}
		checksOf[c.ServiceID] = append(checksOf[c.ServiceID], c)
	}
	var listed struct{ Services map[string]definition }
	if err := s.consul.get(ctx, "catalog/node/"+url.PathEscape(n.Node), &listed); err != nil {
		return true, err
	}

	// The empty ID registers the node and its own checks.
	for _, id := range append([]string{""}, slices.Sorted(maps.Keys(listed.Services))...) {
		listed.Services[id].dropDefaultWeights()
		body := encode(map[string]any{
			"ID": n.ID, "Node": n.Node, "Address": n.Address, "TaggedAddresses": n.TaggedAddresses, "NodeMeta": n.Meta,
			"Service": listed.Services[id], "Checks": checksOf[id],
		})
		if err := s.muster.call(ctx, http.MethodPut, "catalog/register", body, new(bool)); err != nil {
			return true, err
		}
	}
	return true, nil
}
