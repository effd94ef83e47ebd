package kube

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/files/statefile"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/sdk"
)

// Name is the name of the source in the registry and in the agent's status.
const Name = "pods"

// maxServices is the registrar's limit for a source, beyond which it would reject all pods.
const maxServices = 1000

// Config configures a Source.
type Config struct {
	Server     string   // the API server's host:port
	AccountDir string   // holds the service account's token and ca.crt
	Node       string   // the node's name in Kubernetes
	AllowNS    []string // FROM:TO lets the pods of the namespace FROM register in TO
	StateFile  string   // optional; keeps the pods across restarts
	Registrar  *registrar.Registrar
	Client     *sdk.Client
	Logger     *slog.Logger
}

// A Source registers a node's pods. It is safe for concurrent use.
type Source struct {
	cfg     Config
	api     *apiClient
	state   statefile.Table[entry]
	changed chan struct{}

	entries             atomic.Pointer[map[string]entry] // by UID; each map is immutable
	listed              atomic.Bool                      // the entries no longer come from the state file
	watchErr, reportErr atomic.Pointer[error]

	mu struct {
		sync.Mutex
		pods  map[string]*pod  // by UID; nil until the first list
		saved map[string]entry // from the state file, until the first list
	}
}

// An entry is a pod and what is registered for it. The state file holds its exported fields.
type entry struct {
	Pod   *pod
	Valid annotations // the last valid annotations
	Refs  []registry.Ref

	services []registrar.ServiceConfig
	problem  string // why the current annotations do not apply
}

// New returns a source that does nothing until Run is called.
func New(cfg Config) (*Source, error) {
	api, err := newAPIClient(cfg.Server, cfg.AccountDir)
	if err != nil {
		return nil, err
	}
	s := &Source{cfg: cfg, api: api, changed: make(chan struct{}, 1), state: statefile.Table[entry]{
		File:  statefile.File{Path: cfg.StateFile, Loss: "pods are unknown until they are listed", Log: cfg.Logger},
		Field: "pods",
	}}
	saved := s.state.Load()
	maps.DeleteFunc(saved, func(_ string, e entry) bool { return e.Pod == nil })
	s.entries.Store(&saved)
	s.mu.saved = saved
	cfg.Registrar.Provide(registry.CheckContainer, s.probeReadiness)
	return s, nil
}

// Run keeps the pods registered until ctx is done.
func (s *Source) Run(ctx context.Context) error {
	defer s.api.transport.CloseIdleConnections()
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { s.followPods(ctx) })
	wg.Go(func() { s.reportPods(ctx) })

	for first := true; ; first = false {
		select {
		case <-ctx.Done():
			return nil
		case <-s.changed:
		}
		s.mu.Lock()
		pods, listed := slices.Collect(maps.Values(s.mu.pods)), s.mu.pods != nil
		s.mu.Unlock()

		if first && !listed {
			pods = s.resumePods(ctx)
		}
		if listed || len(pods) > 0 {
			s.publish(pods)
		}
		s.listed.Store(listed)
	}
}

// resumePods returns the previous process's pods, for a start without the API server. It omits those
// that are known to have expired, because their addresses may have been reused since.
func (s *Source) resumePods(ctx context.Context) (pods []*pod) {
	ctx, cancel := context.WithTimeout(ctx, clusterTimeout)
	defer cancel()
	for _, e := range *s.entries.Load() {
		if records, err := s.fetch(ctx, e.Refs); err != nil || len(records) > 0 {
			pods = append(pods, new(*e.Pod)) // a copy, so that publish treats it as changed
		}
	}
	return pods
}

func (s *Source) fetch(ctx context.Context, refs []registry.Ref) (map[registry.Ref]registry.Record, error) {
	return registry.New(registry.Config{Store: s.cfg.Client}).Fetch(ctx, refs...)
}

// publish passes the services of all pods to the registrar.
func (s *Source) publish(pods []*pod) {
	slices.SortFunc(pods, func(a, b *pod) int { // the older pod wins a conflict
		age := cmp.Compare(a.Metadata.CreationTimestamp, b.Metadata.CreationTimestamp)
		return cmp.Or(age, cmp.Compare(a.Metadata.UID, b.Metadata.UID))
	})
	before, entries, taken := *s.entries.Load(), map[string]entry{}, map[registry.Ref]bool{}
	var services, failed []registrar.ServiceConfig
	var crashed, changed []registry.Ref
	for _, p := range pods {
		old := before[p.Metadata.UID]
		if p.hasCrashed() {
			crashed, failed = append(crashed, old.Refs...), append(failed, s.findLateFailures(old)...)
		}
		if !p.isActive() && old.Pod == nil {
			continue
		}
		e := s.update(old, p, taken)
		for _, ref := range e.Refs {
			taken[ref] = true
		}
		if old.Pod != p {
			changed = append(changed, e.Refs...)
		}
		entries[p.Metadata.UID], services = e, append(services, e.services...)
	}

	s.entries.Store(&entries)
	if err := s.cfg.Registrar.SetAfterFailedStart(Name, services, crashed, failed); err != nil {
		// Another source has taken an ID since Vet. The watch's next event or bookmark repairs that.
		s.cfg.Logger.Error("cannot register the node's pods", "error", err)
	}
	s.cfg.Registrar.Recheck(changed...)
	if !maps.EqualFunc(before, entries, func(a, b entry) bool { return a.Pod == b.Pod }) {
		_ = s.state.Save(entries) // a failure is logged
	}
}

// findLateFailures returns the services of a crashed pod that was deregistered because it seemed about
// to succeed.
func (s *Source) findLateFailures(old entry) []registrar.ServiceConfig {
	if old.Pod == nil || !old.Pod.isCompleting() {
		return nil
	}
	e, _ := s.define(old.Pod, old.Valid, nil) // without valid annotations, the pod never had services
	return e.services
}

// update returns the entry of p, given its previous entry and the instances of older pods.
func (s *Source) update(old entry, p *pod, taken map[registry.Ref]bool) entry {
	if !p.isActive() {
		return entry{Pod: p, Valid: old.Valid}
	}
	e, err := s.define(p, p.Metadata.Annotations, taken)
	if err == nil {
		return e
	}

	problem := "invalid annotations: " + probe.Clip(strings.ReplaceAll(err.Error(), "\n", "; "), maxMessage)
	if e, err = s.define(p, old.Valid, taken); err == nil {
		problem += "; the last valid annotations still apply"
	}
	if problem != old.problem {
		s.cfg.Logger.Warn("cannot apply the annotations of "+p.String(), "problem", problem)
	}
	e.Pod, e.problem = p, problem
	return e
}

// define returns an entry whose services the registrar accepts in addition to those in taken.
func (s *Source) define(p *pod, given annotations, taken map[registry.Ref]bool) (entry, error) {
	services, err := p.services(given, &s.cfg)
	if err != nil {
		return entry{}, err
	}
	if len(taken)+len(services) > maxServices {
		return entry{}, fmt.Errorf("the node's pods define more than %d services", maxServices)
	}

	e := entry{Pod: p, Valid: given, services: services}
	for _, service := range services {
		ref, err := s.cfg.Registrar.Vet(Name, service)
		if err != nil {
			return entry{}, err
		}
		if taken[ref] || slices.Contains(e.Refs, ref) {
			return entry{}, fmt.Errorf("%s is defined twice", ref)
		}
		e.Refs = append(e.Refs, ref)
	}
	return e, nil
}

func (s *Source) probeReadiness(_ context.Context, c registry.Check) probe.Result {
	reason := containersUnready
	if e, ok := (*s.entries.Load())[c.Target]; ok {
		reason = e.Pod.whyUnready()
	}
	if reason != "" {
		return probe.Result{Status: registry.StatusCritical, Output: reason}
	}
	return probe.Result{Status: registry.StatusPassing, Output: "the pod's containers are ready"}
}

// Status describes a Source.
type Status struct {
	Listed    bool // this process has listed the pods
	Instances int
	Problems  []string
	APIError  error // why requests to the API server fail, or nil
}

// Status returns the state of the source.
func (s *Source) Status() Status {
	status := Status{Listed: s.listed.Load(), Problems: slices.Clone(s.state.Problems())}
	for _, e := range *s.entries.Load() {
		status.Instances += len(e.services)
		if e.problem != "" {
			status.Problems = append(status.Problems, e.Pod.String()+": "+e.problem)
		}
	}
	slices.Sort(status.Problems)
	if err := cmp.Or(s.watchErr.Load(), s.reportErr.Load()); err != nil {
		status.APIError = *err
	}
	return status
}
