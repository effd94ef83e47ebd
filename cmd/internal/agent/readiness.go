package agent

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/process/systemd"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/registrar"
)

// readinessPoll is how often a starting sidecar looks at its instance.
const readinessPoll = 100 * time.Millisecond

// readinessPart decides when `muster registrar run` is ready, for systemd, /registered and /readyz.
// That is once its instance is stored and its checks pass. Like a [sidecarProbe] it then stays
// ready, so that a drain or an outage does not make a supervisor stop the program.
type readinessPart struct {
	startup     *systemd.Startup
	runsCommand bool
	registrar   *registrar.Registrar
}

func (*readinessPart) declare(*schema) {}

func (p *readinessPart) start(ctx context.Context, a *agent) error {
	p.registrar = a.registrar
	a.report(func() partStatus { return partStatus{Name: "instance", Unready: p.startup.Progress().Reason} })
	a.spawn(ctx, p.follow)
	return nil
}

// follow passes the progress on until the instance is ready.
func (p *readinessPart) follow(ctx context.Context) error {
	for {
		progress := p.progress()
		p.startup.Set(progress)
		if progress.Reason == "" || !retry.Sleep(ctx, readinessPoll) {
			return nil
		}
	}
}

// ServeHTTP serves /registered. It gives no details, because it needs no credentials.
func (p *readinessPart) ServeHTTP(w http.ResponseWriter, _ *http.Request) {
	if p.startup.Progress().Reason != "" {
		const text = "the instance is not registered and healthy yet: see the sidecar's log"
		http.Error(w, text, http.StatusServiceUnavailable)
		return
	}
	fmt.Fprintln(w, "ok")
}

// progress returns what the instance is waiting for.
func (p *readinessPart) progress() systemd.Progress {
	status := p.registrar.Status()
	if status.Draining {
		return systemd.Progress{Reason: "stopping"}
	}
	if progress, waiting := p.awaitedCheck(); waiting {
		return progress
	}
	if status.Ready {
		return systemd.Progress{}
	}

	cause := cmp.Or(status.Error, strings.Join(status.Problems, "; "))
	if len(status.Blocked) > 0 {
		cause = "another program or host has registered " + strings.Join(status.Blocked, ", ")
	}
	reason := strings.TrimSuffix("waiting for the cluster to register the instance: "+cause, ": ")
	return systemd.Progress{Reason: reason, External: true}
}

// awaitedCheck describes a check that does not pass, preferably one of the command. It uses this
// process's results, because after a crash the stored health is that of the previous command.
func (p *readinessPart) awaitedCheck() (progress systemd.Progress, waiting bool) {
	states := p.registrar.Checks()
	for _, s := range p.registrar.Services() {
		for _, c := range s.Checks {
			// A check does not run until the address is known, which may take the cluster.
			state, runs := states[probe.Key{Instance: s.Instance.Ref(), Check: c.Check.ID}]
			if !runs || state.Status.Serving() {
				continue
			}

			summary, _, _ := strings.Cut(state.Output, "\n") // a response's body may hold secrets
			progress = systemd.Progress{
				Reason:   fmt.Sprintf("waiting for the check %s: %s", c.Check.ID, cmp.Or(summary, "no result yet")),
				External: !p.runsCommand || c.Check.Kind == registry.CheckAlias,
			}
			if !progress.External {
				return progress, true
			}
			waiting = true
		}
	}
	return progress, waiting
}
