package consul

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/base/redact"
	"github.com/musterhq/muster/internal/limit/fairshare"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/consulnode"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/registrar/internal/consulview"
)

// This file has the routes that show this agent's services. They need no cluster.

// agentService is a service as the agent routes show it. Its nil fields hide those of the embedded
// type, because Consul's Go client takes an empty Proxy or Connect for a part of the mesh.
type agentService struct {
	consulview.Service
	Proxy, Connect *struct{} `json:",omitempty"`
	ContentHash    string    `json:",omitempty"`
	Datacenter     string    `json:",omitempty"` // empty until the agent has reached the cluster once
}

func (a *API) showLocal(s consulview.Service) agentService {
	if a.cfg.Catalog.Snapshot() == nil {
		return agentService{Service: s}
	}
	return agentService{Service: s, Datacenter: a.datacenter()}
}

func (a *API) localServices(r *request) error {
	local, err := a.readable(r, registry.Ref.InstanceKey)
	if err != nil {
		return err
	}
	var services []consulview.Service
	for _, s := range local {
		e, _ := consulview.Local(s.Instance)
		services = append(services, e.Service)
	}
	if services, err = filtered(r, services); err != nil {
		return err
	}
	out := map[string]agentService{}
	for _, s := range services {
		out[s.ID] = a.showLocal(s)
	}
	return r.reply(out)
}

// localEntry returns a service with the current state of its checks.
func (a *API) localEntry(r *request, s *registrar.Service) consulview.Entry {
	e, details := consulview.Local(s.Instance)
	e.Node.Node = a.nodeName()
	reg, user := a.registered(s), fairshare.User(r.Context())
	for _, running := range s.Checks {
		id, kind := running.Check.ID, running.Check.Kind
		c, given := e.Defined(details, id, running.State.Status, running.State.Output), reg.definition(id)
		c.CheckID, c.Name, c.Notes = cmp.Or(given.CheckID, c.CheckID), cmp.Or(given.Name, c.Name), cmp.Or(given.Notes, c.Notes)
		c.Type = cmp.Or(c.Type, kind.String())
		// If another user defined the check, redact its ID, name and notes. They may contain a
		// URL with credentials.
		if cmp.Or(reg.Definers[given.CheckID], s.Registrant) != user {
			c.CheckID, c.Name, c.Notes = redact.Text(c.CheckID), redact.Text(c.Name), redact.Text(c.Notes)
		}
		switch limit := details.Checks[id].MaxOutput; {
		case kind == registry.CheckTTL && running.Check.Consul: // limited when it was reported
		case s.Source != Source:
			c.Output = "" // only the agent's administrator may see a command's output
		case limit > 0:
			c.Output = probe.Clip(c.Output, limit)
		}
		e.Checks = append(e.Checks, c)
	}
	if s.Status() == registry.StatusDraining {
		e.Checks = append(e.Checks, e.Maintenance(details.Maintenance))
	}
	return e
}

// withID returns the local services that have the ID in the request's path. There are several only
// if they come from different sources.
func (a *API) withID(r *request) []registrar.Service {
	return slices.DeleteFunc(a.local(r), func(s registrar.Service) bool { return consulview.ServiceID(&s.Instance) != r.name })
}

// sourcePoll is how often a blocked request looks for changes that other sources have made.
const sourcePoll = time.Second

// localService serves one service. It blocks while the service's hash equals the parameter "hash".
func (a *API) localService(r *request) error {
	if r.name == "register" || strings.HasPrefix(r.name, "maintenance/") {
		r.w.Header().Set("Allow", http.MethodPut)
		return statusError(http.StatusMethodNotAllowed, "method %s not allowed: use PUT", r.Method)
	}
	b, err := r.blocking()
	if err != nil {
		return err
	}
	waiting, cancel := context.WithDeadline(r.Context(), b.until)
	defer cancel()
	for {
		changed := a.registrations.nextChange()
		found, err := a.readableOf(r, a.withID(r), registry.Ref.InstanceKey)
		if err != nil {
			return err
		}
		if len(found) == 0 {
			return a.notFound(r, "unknown service ID: %s", r.name)
		}
		e, _ := consulview.Local(found[0].Instance)
		data, err := json.Marshal(e.Service)
		if err != nil {
			return err
		}
		sum := sha256.Sum256(data)
		if hash := hex.EncodeToString(sum[:8]); hash != r.query.Get("hash") || waiting.Err() != nil {
			r.w.Header().Set("X-Consul-Contenthash", hash)
			shown := a.showLocal(e.Service)
			shown.ContentHash = hash
			return r.reply(shown)
		}
		select {
		case <-changed:
		case <-time.After(sourcePoll):
		case <-waiting.Done():
		}
	}
}

// localHealth is a service with its checks, as agent/health/service shows it.
type localHealth struct {
	AggregatedStatus string
	Service          *agentService
	Checks           []consulview.Check
}

const inMaintenance = "maintenance"

// aggregatedStatuses lists the values of AggregatedStatus from best to worst.
var aggregatedStatuses = []string{consulview.Passing, consulview.Warning, consulview.Critical, inMaintenance}

func worseOf(a, b string) string {
	return aggregatedStatuses[max(slices.Index(aggregatedStatuses, a), slices.Index(aggregatedStatuses, b))]
}

// healthOf returns the health of those services that the caller may read.
func (a *API) healthOf(r *request, services []registrar.Service) ([]localHealth, error) {
	services, err := a.readableOf(r, services, registry.Ref.InstanceKey, registry.Ref.HealthKey)
	var shared []consulview.Check
	if err == nil && len(services) > 0 {
		shared, err = a.localNodeChecks(r)
	}
	out := []localHealth{}
	for _, s := range services {
		e := a.localEntry(r, &s)
		e.Checks = append(e.Checks, shared...)
		h := localHealth{e.Status(), new(a.showLocal(e.Service)), append([]consulview.Check{}, e.Checks...)}
		switch status := s.Status(); {
		case status == registry.StatusDraining, len(shared) > 0 && shared[0].CheckID == consulnode.Maintenance:
			h.AggregatedStatus = inMaintenance
		case !status.Serving():
			h.AggregatedStatus = consulview.Critical
		}
		out = append(out, h)
	}
	return out, err
}

func (a *API) localHealthByID(r *request) error {
	found, err := a.healthOf(r, a.withID(r))
	if err != nil {
		return err
	}
	if len(found) == 0 {
		return r.replyHealth(http.StatusNotFound, "ServiceId "+r.name+" not found", localHealth{AggregatedStatus: consulview.Critical})
	}
	return r.replyHealth(healthCode(found[0].AggregatedStatus), found[0].AggregatedStatus, found[0])
}

func (a *API) localHealthByName(r *request) error {
	found, err := a.healthOf(r, slices.DeleteFunc(a.local(r), func(s registrar.Service) bool { return s.Instance.GivenName() != r.name }))
	if err != nil {
		return err
	}
	if len(found) == 0 {
		return r.replyHealth(http.StatusNotFound, "ServiceName "+r.name+" Not Found", found)
	}
	worst := consulview.Passing
	for _, h := range found {
		worst = worseOf(worst, h.AggregatedStatus)
	}
	return r.replyHealth(healthCode(worst), worst, found)
}

func healthCode(status string) int {
	switch status {
	case consulview.Passing:
		return http.StatusOK
	case consulview.Warning:
		return http.StatusTooManyRequests
	}
	return http.StatusServiceUnavailable
}

// replyHealth sends v with the given status code, or only the reason if the client asks for text.
func (r *request) replyHealth(code int, reason string, v any) (err error) {
	contentType, data := "text/plain", []byte(reason)
	if r.query.Get("format") != "text" && !strings.HasPrefix(r.Header.Get("Accept"), "text/plain") {
		contentType = "application/json"
		if data, err = r.encode(v); err != nil {
			return err
		}
	}
	r.w.Header().Set("X-Consul-Reason", reason)
	r.w.Header().Set("Content-Type", contentType)
	_ = http.NewResponseController(r.w).SetWriteDeadline(time.Now().Add(transferTimeout))
	r.w.WriteHeader(code)
	_, _ = r.w.Write(data) // fails only if the client has disconnected
	return nil
}
