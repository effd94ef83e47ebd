package agent

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/internal/agent/kube"
	"github.com/musterhq/muster/cmd/internal/support/release"
	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/internal/protocol/presence"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

const (
	// surveyEvery is how often the agent compares its services and problems with its host record.
	surveyEvery = 2 * time.Second
	// probeDiskEvery is how often a survey includes the status that writes to the disk.
	probeDiskEvery = 10 * time.Second
	// recordTimeout is the timeout of each read and write of the records.
	recordTimeout = 5 * time.Second
	// leftTimeout and stoppedTimeout limit how long the last write of the records delays a shutdown
	// during an outage that the agent has not noticed yet. A host that cannot record that it has
	// left is reported as lost, so that write gets more time. A drained agent waits for
	// deregisterTimeout instead.
	leftTimeout    = time.Second
	stoppedTimeout = 250 * time.Millisecond
)

// hostPart keeps the host's records in the cluster up to date; see package hostrecord. It is the
// last part, so it stops first, while the registrar still holds the lease.
type hostPart struct {
	on     bool
	expire bool
	agent  *agent
	lease  atomic.Pointer[hostrecord.Lease]
	wake   chan struct{}
	writer *hostWriter
	podIP  netip.Addr // valid only in a sidecar

	expireFlag *pflag.Flag // tells the default of expire from a given false

	// Only the goroutine of run uses these, and stop after that goroutine has ended.
	record   hostrecord.Host
	problems problemTracker
	statuses []partStatus // the latest result of each of the agent's reporters
	probedAt time.Time
}

func (p *hostPart) declare(s *schema) {
	s.flags.BoolVar(&p.on, "host-record", true, "store this host's address, release, services and problems in the cluster, so that the loss of the host is reported")
	s.flags.BoolVar(&p.expire, "expire-with-lease", false, "let no instance outlast the lease, even if it accepts "+
		"connections; for addresses that are reused, such as a pod's "+
		"(implied by --kubernetes; the default with --kubernetes-annotations)")
	p.expireFlag = s.flags.Lookup("expire-with-lease")
}

func (p *hostPart) prepare(_ context.Context, a *agent) error {
	if p.expire && !p.on {
		return errors.New("--expire-with-lease needs --host-record, from which the members learn of it")
	}
	if !p.on {
		return nil
	}
	p.wake = make(chan struct{}, 1)
	p.lease.Store(&hostrecord.Lease{})
	a.observeLease = func(l hostrecord.Lease) {
		old := *p.lease.Swap(&l)
		if l.Failing && !old.Failing && a.identity != nil {
			a.identity.Recheck() // the cause may be a revocation
		}
		if old != l {
			chanutil.Signal(p.wake)
		}
	}
	return nil
}

func (p *hostPart) start(ctx context.Context, a *agent) error {
	if !p.on {
		return nil
	}
	node := a.registrar.Config().Node.Name
	if !enroll.IsNodeName(node) {
		// Such a name is accepted as long as the agent has no services.
		note := fmt.Sprintf("not recorded: the node name %q is not a DNS label: use a name such as --node-name %s", node, suggestNodeName(node))
		a.log.Warn("cannot write the host record", "reason", note)
		a.report(func() partStatus { return partStatus{Name: hostPartName, Summary: note} })
		return nil
	}
	p.agent = a
	p.record = hostrecord.Host{Release: release.Version(), Process: rand.Text()[:12], Started: hostrecord.Time(time.Now())}
	p.record.Follow = a.cache.recordedScope()
	p.record.EarlyDetection = a.cfg.EarlyDetection
	p.record.Kubernetes = isKubernetesNode(a.cfg)
	p.record.ExpireWithLease = p.expire || p.record.Kubernetes || (isSidecar(a.cfg) && !p.expireFlag.Changed)
	p.writer = newHostWriter(a.client, a.log, node, a.registrar.Config().Lease.TTL)
	p.writer.cloneRemedy, a.hasRival = a.cloneRemedy(), p.hasRival
	if isSidecar(a.cfg) {
		p.podIP, _ = netip.ParseAddr(os.Getenv("POD_IP")) // podPart has validated it
		p.writer.cloneRemedy = podNameRemedy
	}
	a.report(func() partStatus {
		s := p.writer.status()
		if a.revocation() != "" {
			s.Summary = "not updated: the identity was revoked"
		}
		return s
	})
	a.serving = append(a.serving, func() {
		a.onStop(func() error { p.stop(ctx); return nil })
		a.spawn(ctx, p.run)
	})
	return nil
}

// hasRival implements agent.hasRival. It reads the host record, because the writer notices a
// successor only after its next renewal.
func (p *hostPart) hasRival(ctx context.Context) (bool, error) {
	if p.writer.hasRival.Load() {
		return true, nil
	}

	h, _, err := p.writer.get(ctx, p.writer.node)
	if sdk.IsTransient(err) {
		return false, err
	}
	later := h.Process != p.record.Process && h.Lease != p.lease.Load().ID && !h.Started.Before(p.record.Started)
	return later && h.Left.IsZero() && h.Stopped.IsZero() && h.Lost.IsZero(), nil
}

// suggestNodeName returns a valid node name that resembles name.
func suggestNodeName(name string) string {
	words := strings.FieldsFunc(name, func(r rune) bool { return (r < 'a' || r > 'z') && (r < '0' || r > '9') })
	return cmp.Or(registry.Label(strings.Join(words, "-")), "host-1")
}

func (p *hostPart) run(ctx context.Context) error {
	timer := time.NewTimer(surveyEvery)
	defer timer.Stop()
	var surveyed hostrecord.Lease
	var keeper presence.Keeper
	defer keeper.Stop()
	for reloads, due := int64(0), true; ; {
		now, lease := time.Now(), p.currentLease()
		if n := p.agent.reloads.Load(); n != reloads {
			reloads, p.writer.retryAt = n, time.Time{}
		}
		// A renewal alone changes nothing that a survey would find.
		surveyed.Renewals, surveyed.Revisions = lease.Renewals, lease.Revisions
		if due || lease != surveyed {
			surveyed = lease
			if p.survey(lease, now) {
				timer.Reset(confirmAfter)
			} else {
				timer.Reset(surveyEvery)
			}
		}
		if p.agent.cfg.EarlyDetection && !lease.Failing {
			keeper.Follow(ctx, p.agent.client.Conn(), presence.Hello{Lease: lease.ID})
		}
		if lease.ID != 0 && !lease.Failing {
			p.writer.facts = p.agent.nodeFacts()
			p.writer.sync(clientinfo.Background(ctx, recordTimeout), p.record, lease, lease.Draining, now)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-p.wake:
			due = false
		case <-timer.C:
			due = true
		}
	}
}

// currentLease returns what the registrar reported last. Unless node.addr is set, a pod's address is
// POD_IP, as it is for the pod's services.
func (p *hostPart) currentLease() hostrecord.Lease {
	lease := *p.lease.Load()
	if p.podIP.IsValid() && p.agent.registrar.Config().Node.Addr == "" {
		lease.Addr = p.podIP.String()
	}
	return lease
}

func (p *hostPart) clusterResponds() bool {
	return p.agent.callers.Status().ConfirmErr == nil
}

// survey updates p.record. It reports whether it saw a problem that is too new to be recorded.
func (p *hostPart) survey(lease hostrecord.Lease, now time.Time) (unconfirmed bool) {
	a := p.agent
	if p.statuses == nil {
		p.statuses = make([]partStatus, len(a.reporters)+1)
	}
	for i, report := range a.reporters {
		if p.statuses[i].Name == dataDirPart {
			if now.Sub(p.probedAt) < probeDiskEvery {
				continue
			}
			p.probedAt = now
		}
		p.statuses[i] = report()
	}
	p.statuses[len(a.reporters)] = partStatus{}
	if failed := a.reloaded.Load(); failed != nil {
		p.statuses[len(a.reporters)] = *failed
	}
	var services []string
	for _, s := range a.registrar.Services() {
		if p.record.Kubernetes && s.Instance.State == registry.StateDraining {
			continue // the node may be deleted as soon as its last pod has terminated
		}
		services = append(services, hostrecord.ServiceName(s.Instance.NS, s.Instance.Svc))
	}
	if p.record.Kubernetes && a.registrar.Awaits(kube.Name) { // a node is not empty while its agent restarts
		for _, name := range a.registrar.Status().Registered {
			ref := strings.Split(name, "/")
			services = append(services, hostrecord.ServiceName(ref[0], ref[1]))
		}
	}
	slices.Sort(services)
	h := &p.record
	h.Addr, h.Lease, h.Epoch, h.Services = lease.Addr, lease.ID, lease.Epoch, slices.Compact(services)
	h.Draining = lease.Draining
	h.History = lease.History
	h.Problems, unconfirmed = p.problems.update(p.statuses, !lease.Failing && p.clusterResponds(), now)
	return unconfirmed
}

// stop records that the host has left, or that the agent has stopped and left its services
// registered. It does nothing if the cluster is known to be unreachable.
func (p *hostPart) stop(ctx context.Context) {
	lease, r := p.currentLease(), p.agent.registrar
	if lease.ID == 0 && p.writer.ownLease == 0 || !p.clusterResponds() {
		return
	}
	now := time.Now()
	p.survey(lease, now)
	last, status := p.record, r.Status()
	left := status.Draining || isSidecar(p.agent.cfg) || status.Lease == 0 && len(last.Services) == 0
	if !left && len(last.Services) > 0 {
		var err error
		if left, err = p.inMaintenance(ctx); errors.Is(err, context.DeadlineExceeded) {
			p.agent.log.Warn("cannot record the shutdown in the host record", "error", err)
			return
		}
	}
	timeout := stoppedTimeout
	if status.Draining {
		timeout = deregisterTimeout
	} else if left || len(last.Services) == 0 {
		timeout = leftTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if !left && len(last.Services) == 0 {
		// The lease may hold instances of a source that has not listed its services yet.
		info, err := p.agent.client.TimeToLive(ctx, lease.ID, true)
		left = err == nil && len(info.Keys) == 0
	}
	last.Problems, last.Draining = nil, false
	if left {
		last.Left = hostrecord.Time(now)
	} else {
		last.Stopped = hostrecord.Time(now)
	}
	p.writer.finish(ctx, last)
	if id := p.agent.identity; left && status.Lease == 0 && id != nil && id.Rights().Ephemeral > 0 {
		_ = p.agent.client.Revoke(ctx, lease.ID) // frees the name; otherwise the spare lease expires
	}
}

// inMaintenance reports whether the host is in maintenance. It asks the cluster, because the cache
// may not have seen a maintenance that began just before the shutdown.
func (p *hostPart) inMaintenance(ctx context.Context) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, stoppedTimeout)
	defer cancel()
	r, err := p.agent.client.Get(ctx, registry.NodeOverrideKey(p.writer.node))
	if err != nil || len(r.KVs) == 0 {
		return false, err
	}
	o, err := registry.DecodeOverride(registry.Ref{ID: p.writer.node}, r.KVs[0].Value)
	return err == nil && o.Admin == registry.AdminMaintenance, err
}
