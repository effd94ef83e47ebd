package agent

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/identity/binding"
	"github.com/musterhq/muster/sdk"
)

// bindingFile is the name of the file in the data directory that identifies the agent's cluster.
const bindingFile = "cluster"

// newBinding returns the binding that ties all of the agent's clients to one cluster.
func (a *agent) newBinding(store sdk.Config) *binding.Binding {
	return binding.New(binding.Config{
		Policy: binding.Strict, File: a.cfg.path(bindingFile), Logger: a.log,
		Origin: func() binding.Origin { return readStoredData(a.cfg.dataDir).origin(store) },
	})
}

// monitorBinding probes the endpoints and reports any that lead to another cluster. It also serves
// `muster agent accept-cluster`.
func (a *agent) monitorBinding(ctx context.Context) {
	conn := a.client.Conn().(binding.Conn)
	a.spawn(ctx, func(ctx context.Context) error { conn.Binding().Monitor(ctx, conn); return nil })
	a.report(func() partStatus { return bindingStatus(conn.Binding().Status(conn)) })
	a.control.Handle("POST /accept-cluster", procedure(func(ctx context.Context, q acceptRequest) (string, error) {
		return acceptCluster(ctx, conn, q)
	}))
}

type bindingDetails struct {
	ClusterID   string `json:"cluster_id,omitempty"`
	History     string `json:"history,omitempty"`
	Provisional bool   `json:"provisional,omitempty"`
}

func bindingStatus(b binding.Status) partStatus {
	s := partStatus{Name: "cluster", Summary: "not reached yet"}
	if b.Bound.Known() {
		s.Summary = strings.TrimPrefix(b.Bound.String(), "cluster ")
		s.Details = bindingDetails{ClusterID: fmt.Sprintf("%x", b.Bound.Cluster), History: b.Bound.History.String(), Provisional: b.Provisional}
	}
	if b.Provisional {
		s.Summary += "; " + binding.Provisional
	}
	for _, endpoint := range slices.Sorted(maps.Keys(b.Strangers)) {
		m := b.Strangers[endpoint]
		s.addProblem(false, "endpoint %s leads to another cluster, %s, and is not used (%s): "+
			"correct --endpoints, or run %s to move to that cluster",
			endpoint, strings.TrimPrefix(m.Seen.String(), "cluster "), m.Reason,
			termescape.Command("muster agent accept-cluster %s", termescape.ShellArgs(endpoint)))
	}
	for _, err := range b.FileErrors {
		s.addProblem(false, "%v", err)
	}
	return s
}

type acceptRequest struct {
	Endpoint string `json:"endpoint"`
}

func acceptCluster(ctx context.Context, conn binding.Conn, q acceptRequest) (string, error) {
	endpoints, err := sdk.ParseEndpoints(q.Endpoint)
	switch {
	case err != nil:
		return "", &httpx.Error{Status: http.StatusBadRequest, Err: err}
	case len(endpoints) != 1:
		return "", httpx.Errorf(http.StatusBadRequest, "specify exactly one of the agent's endpoints: 'muster agent status' lists them")
	case !slices.Contains(conn.Endpoints(), endpoints[0]):
		return "", httpx.Errorf(http.StatusBadRequest, "%.200q is not one of the endpoints: specify one of %s", q.Endpoint, strings.Join(conn.Endpoints(), ", "))
	}
	before, after, err := conn.Binding().Accept(ctx, conn, endpoints[0])
	switch {
	case err != nil:
		return "", err
	case after.Extends(before):
		return fmt.Sprintf("nothing changed: the agent belongs to %v", after), nil
	}
	return fmt.Sprintf("moved from %v to %v", before, after), nil
}

func acceptClusterCommand() *cobra.Command {
	var r controlClient
	cmd := &cobra.Command{
		Use:   "accept-cluster ENDPOINT",
		Short: "Move the running agent to the cluster at one of its endpoints",
		Long: `The agent ignores an endpoint that leads to a different cluster, unless that cluster has clearly replaced the current one,
as after a restore. 'muster agent status' lists the ignored endpoints. This command moves the agent to the cluster at ENDPOINT.
The agent registers its services there, and all locks, leases and watches that clients held through the agent end.`,
		Example: "  muster agent accept-cluster 10.0.0.2:2379",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return r.print(cmd, "accept-cluster", acceptRequest{args[0]})
		},
	}
	r.addFlags(cmd, controlTimeout)
	return cmd
}
