package agent

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/client/await"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/sidecars"
	"github.com/musterhq/muster/sdk"
)

const (
	renewDrainEvery = registry.AgentDrainTTL / 12
	// drainPatience is how long a request about the drain stays with a silent member. The command
	// `agent drain` gives up after the second.
	drainPatience = 2 * time.Second
)

type drainRequest struct {
	Wait   bool `json:"wait"`
	Cancel bool `json:"cancel"`
}

// A hostDrain carries out `muster agent drain`. The registrar drains the agent's own services, and
// remembers that across a crash. While it does, hostDrain keeps an override on the node, which covers
// the instances of other programs. It leaves the override when the agent stops, because those
// programs would otherwise return to traffic during the host's shutdown.
type hostDrain struct {
	agent *agent
	node  string
	wake  chan struct{}

	turn     chan struct{} // held by sync; guards override
	override registry.AgentDrain
}

func startHostDrain(ctx context.Context, a *agent) *hostDrain {
	d := &hostDrain{agent: a, wake: make(chan struct{}, 1), turn: make(chan struct{}, 1)}
	d.node = a.registrar.Config().Node.Name
	d.override = registry.AgentDrain{Client: a.client, Node: d.node}
	a.control.Handle("POST /sidecars", procedure(d.findSidecars))
	a.serving = append(a.serving, func() { a.spawn(ctx, d.run) })
	return d
}

// errSharedName means that an override would also drain another agent, such as this one's successor.
var errSharedName = errors.New("another agent uses the same node name")

// sync makes the override follow the registrar's drain. It returns a revision at which the node was
// drained, or 0.
func (d *hostDrain) sync(ctx context.Context) (rev int64, err error) {
	if !chanutil.Acquire(ctx, d.turn) {
		return 0, context.Cause(ctx)
	}
	defer func() { <-d.turn }()

	a := d.agent
	ctx = clientinfo.Background(ctx, drainPatience)
	if !a.registrar.Status().Draining {
		return 0, d.override.Release(ctx)
	}
	if a.hasRival != nil {
		if shared, err := a.hasRival(ctx); err != nil {
			return 0, err
		} else if shared {
			return 0, errors.Join(errSharedName, d.override.Release(ctx))
		}
	}
	return d.override.Hold(ctx)
}

// run calls sync at the start, which ends the drain of an earlier process, and whenever it is due.
func (d *hostDrain) run(ctx context.Context) error {
	for backoff := retry.Jittered(100*time.Millisecond, renewDrainEvery); ctx.Err() == nil; {
		draining := d.agent.registrar.Status().Draining
		rev, err := d.sync(ctx)
		switch {
		case sdk.IsTransient(err):
			backoff.Wait(ctx)
			continue
		case draining:
			d.awaitChange(ctx, rev)
		default:
			select {
			case <-d.wake:
			case <-ctx.Done():
			}
		}
		backoff.Reset()
	}
	return nil
}

// awaitChange waits for a request, for the next renewal, or for a change after rev of the node's
// override or its record. If rev is 0, it watches nothing.
func (d *hostDrain) awaitChange(ctx context.Context, rev int64) {
	var watches sync.WaitGroup
	defer watches.Wait()
	ctx, cancel := context.WithTimeout(ctx, renewDrainEvery)
	defer cancel()

	if rev != 0 {
		for _, key := range []string{registry.NodeOverrideKey(d.node), hostrecord.HostKey(d.node)} {
			watches.Go(func() {
				if await.Event(ctx, d.agent.client, key, rev, nil) == nil {
					cancel()
				}
			})
		}
	}
	select {
	case <-d.wake:
	case <-ctx.Done():
	}
}

// settle repeats sync until it succeeds, fails permanently or finds the cluster unreachable.
func (d *hostDrain) settle(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, d.agent.registrar.Config().Drain.Timeout)
	defer cancel()
	for began := time.Now(); ; {
		_, err := d.sync(ctx)
		if !sdk.IsTransient(err) || time.Since(began) > 3*drainPatience/2 || !retry.Sleep(ctx, 100*time.Millisecond) {
			return err
		}
	}
}

// serve is the procedure behind the command.
func (d *hostDrain) serve(ctx context.Context, q drainRequest) (string, error) {
	r := d.agent.registrar
	d.agent.log.Info("drain requested", "cancel", q.Cancel)
	if q.Cancel {
		return d.cancel(ctx), nil
	}

	done, cancel := context.WithCancel(ctx)
	cancel()
	_ = r.Drain(done) // with a cancelled context, Drain starts the drain and returns at once
	chanutil.Signal(d.wake)
	if !q.Wait {
		return "draining", nil
	}

	var others error
	var expiry time.Duration
	var waiting, reading sync.WaitGroup
	read, stopReading := context.WithCancel(ctx)
	defer reading.Wait()
	defer stopReading()
	reading.Go(func() { expiry = d.readDNSExpiry(read) })
	waiting.Go(func() { others = d.awaitOthers(ctx) })
	own := r.Drain(ctx)
	waiting.Wait()
	if own == nil && (others == nil || errors.Is(others, errSharedName)) {
		reading.Wait()
		d.sleepWhileDraining(ctx, expiry-*r.Config().Drain.Delay)
	}

	switch {
	case ctx.Err() != nil:
		return "draining", nil
	case own != nil:
		return "", incompleteDrain("the services", own)
	case !r.Status().Draining:
		return "", httpx.Errorf(http.StatusConflict, "the drain was cancelled")
	case errors.Is(others, errSharedName):
		return "drained only this agent's services, because " + errSharedName.Error(), nil
	case others != nil:
		return "", incompleteDrain("the host's other programs", others)
	}
	return "drained", nil
}

// readDNSExpiry returns [registrar.Registrar.DNSExpiry] for the node's instances, as far as the
// agent can read them.
func (d *hostDrain) readDNSExpiry(ctx context.Context) time.Duration {
	r := d.agent.registrar
	scan, cancel := context.WithTimeout(ctx, 2*drainPatience)
	defer cancel()
	records, unlisted := scanNode(scan, d.agent.client, d.node, r.Status().Lease)
	if errors.Is(unlisted, sdk.ErrPermissionDenied) {
		unlisted = nil
	}
	var others []registry.Ref
	for _, record := range records {
		others = append(others, record.Instance.Ref())
	}

	expiry, unread := r.DNSExpiry(ctx, others...)
	if err := errors.Join(unlisted, unread); err != nil && ctx.Err() == nil {
		d.agent.log.Warn("cannot read the DNS TTLs of all services, so the drain may end too early", "error", err)
	}
	return expiry
}

// sleepWhileDraining waits for the duration, unless ctx ends or the drain is cancelled.
func (d *hostDrain) sleepWhileDraining(ctx context.Context, duration time.Duration) {
	for end := time.Now().Add(duration); time.Now().Before(end) && d.agent.registrar.Status().Draining; {
		if !retry.Sleep(ctx, min(time.Until(end), time.Second)) {
			return
		}
	}
}

func incompleteDrain(subject string, err error) error {
	return fmt.Errorf("the drain is not complete, so %s may still get traffic while the agent retries: %w",
		subject, err)
}

func (d *hostDrain) cancel(ctx context.Context) string {
	wasDraining := d.agent.registrar.Status().Draining
	d.agent.registrar.Undrain()
	chanutil.Signal(d.wake)
	if wasDraining && sdk.IsTransient(d.settle(ctx)) {
		return "drain cancelled; the cluster has not confirmed that yet"
	}
	return "drain cancelled"
}

// awaitOthers returns nil once the node's instances that the agent has not registered have been out
// of traffic for drain.delay.
func (d *hostDrain) awaitOthers(ctx context.Context) error {
	err := d.settle(ctx)
	if errors.Is(err, sdk.ErrPermissionDenied) || errors.Is(err, sdk.ErrNoSpace) {
		if d.isAlone(ctx) {
			return nil
		}
	}
	if errors.Is(err, sdk.ErrPermissionDenied) && d.agent.identity == nil {
		return fmt.Errorf("%w: run 'muster ctl role grant-permission ROLE readwrite %s' for the agent's role",
			err, registry.NodeOverrideKey(d.node))
	}
	if err == nil && !retry.Sleep(ctx, *d.agent.registrar.Config().Drain.Delay) {
		return context.Cause(ctx)
	}
	return err
}

// isAlone reports whether the node is known to have no instances besides the agent's own, so that it
// needs no override.
func (d *hostDrain) isAlone(ctx context.Context) bool {
	r := d.agent.registrar
	ctx, cancel := context.WithTimeout(ctx, r.Config().Drain.Timeout)
	defer cancel()
	records, err := scanNode(ctx, d.agent.client, d.node, r.Status().Lease)
	return err == nil && !slices.ContainsFunc(records, func(rec registry.Record) bool {
		return rec.Instance.State != registry.StateDraining
	})
}

// A sidecarReport lists the sidecars that run at the host's address under their own node names.
type sidecarReport struct {
	Found  []sidecars.Sidecar `json:"found"`
	Denied bool               `json:"denied"` // the agent may not read the whole registry
}

// findSidecars is the procedure with which `muster agent maintenance` checks its result.
func (d *hostDrain) findSidecars(ctx context.Context, q maintenanceRequest) (report sidecarReport, err error) {
	records, _, err := registry.New(registry.Config{Store: d.agent.client}).List(ctx, "", "")
	if err == nil {
		_, report.Found, err = sidecars.At(ctx, d.agent.client, records, d.node, q.For)
	}
	if errors.Is(err, sdk.ErrPermissionDenied) {
		return sidecarReport{Denied: true}, nil
	}
	return report, err
}
