package agent

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/client/httpstatus"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/registrar/source"
)

const controlSocket = "agent.sock"

// controlPart serves the subcommands of `muster agent` on a socket in the data directory. The
// subcommands act as the agent's cluster user, so only root and the system account that runs the
// agent can open the socket.
type controlPart struct{ agent *agent }

type agentStatus struct {
	Node      string   `json:"node"`
	PID       int      `json:"pid"`
	Endpoints []string `json:"endpoints"`
	// Ready means that all services are registered and healthy, and that lookups can be answered.
	Ready     bool         `json:"ready"`
	Listeners []listener   `json:"listeners"`
	Parts     []partStatus `json:"parts"`
}

type checkStatus struct {
	Check  string    `json:"check"`
	Status string    `json:"status"`
	Since  time.Time `json:"since"`
	Output string    `json:"output"`
}

type verifyRequest struct {
	Timeout time.Duration `json:"timeout"` // 0 means no limit
}

type maintenanceRequest struct {
	Action string        `json:"action"` // on, off, or empty to query
	For    time.Duration `json:"for"`
	By     string        `json:"by"`
	Reason string        `json:"reason"`
}

func (*controlPart) declare(*schema) {}

func (p *controlPart) start(ctx context.Context, a *agent) error {
	p.agent = a
	l, err := a.sockets.Listen("control", "unix", a.cfg.path(controlSocket), 0o600)
	if err != nil {
		return fmt.Errorf("cannot create the control socket in --data-dir: %w", err)
	}
	a.onStop(func() error { l.Close(); return nil })
	a.control.Handle("POST /status", procedure(func(context.Context, struct{}) (agentStatus, error) { return p.status(), nil }))
	a.control.Handle("POST /checks", procedure(func(context.Context, struct{}) ([]checkStatus, error) { return p.checks(), nil }))
	a.control.Handle("POST /reload", procedure(p.reload))
	a.control.Handle("POST /reload-verify", procedure(p.reloadAndVerify))
	a.control.Handle("POST /drain", procedure(startHostDrain(ctx, a).serve))
	a.control.Handle("POST /maintenance", procedure(p.maintenance))
	a.serveHTTP(ctx, l, a.control)
	return nil
}

// procedure returns a handler that calls do with a JSON request and writes its result as JSON.
// Errors are written as plain text.
func procedure[In, Out any](do func(context.Context, In) (Out, error)) http.HandlerFunc {
	return procedureUpTo(httpx.SmallBody, do)
}

// procedureUpTo is like procedure, for requests of up to limit bytes.
func procedureUpTo[In, Out any](limit int64, do func(context.Context, In) (Out, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, q *http.Request) {
		var in In
		var out Out
		body, err := httpx.ReadBody(http.MaxBytesReader(w, q.Body, limit))
		if err == nil && len(bytes.TrimSpace(body)) > 0 {
			err = httpx.DecodeJSON(body, &in)
		}
		if err == nil {
			out, err = do(q.Context(), in)
		}
		if err != nil {
			http.Error(w, err.Error(), httpstatus.Of(err,
				httpstatus.Rule{Err: registry.ErrInvalid, Status: http.StatusBadRequest}))
			return
		}
		httpx.WriteJSON(w, http.StatusOK, out)
	}
}

func (p *controlPart) status() agentStatus {
	a := p.agent
	s := agentStatus{
		Node: a.registrar.Config().Node.Name, PID: os.Getpid(), Endpoints: a.access().Endpoints,
		Listeners: a.openListeners(), Parts: a.partStatuses(),
	}
	s.Ready = a.registrar.Status().Ready && a.checkReady(s.Parts) == nil
	return s
}

func (p *controlPart) checks() []checkStatus {
	checks := []checkStatus{}
	for key, s := range p.agent.registrar.Checks() {
		checks = append(checks, checkStatus{key.String(), s.Status.String(), s.Since, s.Output})
	}
	slices.SortFunc(checks, func(a, b checkStatus) int { return strings.Compare(a.Check, b.Check) })
	return checks
}

func (p *controlPart) reload(context.Context, struct{}) (string, error) {
	if err := p.agent.reloadAndLog(); err != nil {
		return "", &httpx.Error{Status: http.StatusConflict, Err: err}
	}
	return "reloaded", nil
}

// reloadAndVerify is a procedure of its own, so that an agent that cannot verify does not reload.
func (p *controlPart) reloadAndVerify(ctx context.Context, q verifyRequest) (string, error) {
	if q.Timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, q.Timeout)
		defer cancel()
	}

	if _, err := p.reload(ctx, struct{}{}); err != nil {
		return "", err
	}
	const verified = "reloaded, and no check that passed now fails"
	switch err := p.agent.registrar.VerifyReload(ctx, flagsSource, source.DirName, podSource); {
	case errors.Is(err, registrar.ErrStoreAway): // an outage of the cluster must not stop deployments
		return verified + "; the cluster has not confirmed the change yet: see 'muster agent status'", nil
	case err != nil:
		return "", httpx.Errorf(http.StatusConflict, "the configuration was applied and stays in effect, but %w", err)
	}
	return verified, nil
}

// maintenance sets or clears the node's override in the cluster, like `muster ctl node drain
// --maintenance`.
func (p *controlPart) maintenance(ctx context.Context, q maintenanceRequest) (_ string, err error) {
	client, node := p.agent.client, p.agent.registrar.Config().Node.Name
	var resumed registry.Resumption
	switch q.Action {
	case "on":
		_, err = registry.SetNodeOverride(ctx, client, node,
			registry.Override{Admin: registry.AdminMaintenance, By: q.By, Reason: q.Reason}, q.For)
	case "off":
		resumed, err = registry.EndNodeOverride(ctx, client, node, q.By, q.Reason)
	case "":
	default:
		err = httpx.Errorf(http.StatusBadRequest, "unknown action %.80q: use on or off", q.Action)
	}
	if errors.Is(err, registry.ErrRemoved) {
		return node + ": deregistered, because the store is too full to record maintenance mode; the node will get traffic again once the store has free space, so repeat this command at that point", nil
	}
	if err != nil {
		return "", err
	}
	if len(resumed.Remaining) > 0 && !resumed.Remaining[0].IsAgentDrain() {
		return node + ": " + resumed.String(), nil
	}
	if slices.ContainsFunc(resumed.Ended, func(o registry.Override) bool { return o.By != q.By }) {
		return node + ": not in maintenance; " + resumed.String(), nil
	}
	stored, err := client.Get(ctx, registry.NodeOverrideKey(node))
	if err != nil || len(stored.KVs) == 0 || registry.IsAgentDrain(stored.KVs[0].Value) {
		return node + ": not in maintenance", err
	}
	o, err := registry.DecodeOverride(registry.Ref{ID: node}, stored.KVs[0].Value)
	return node + ": " + describeOverride(&o), err
}

func describeOverride(o *registry.Override) string {
	return strings.TrimSuffix(fmt.Sprintf("%s until %s, by %s: %s", o.Admin, time.Unix(o.UntilUnix, 0).UTC().Format(time.RFC3339), o.By, o.Reason), ": ")
}
