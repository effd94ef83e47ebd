package ctl

import (
	"context"
	"errors"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/client/hold"
	"github.com/musterhq/muster/sdk"
)

// A holder runs a command of ctl that waits for a resource, and then either runs a job or holds the
// resource until it is interrupted.
type holder struct {
	*invocation
	argv    []string // the job, if any
	noWait  bool     // fail during an outage
	signals signalPolicy
	limit   waitLimit
	// name is set for a lock, an election or a semaphore, whose runs are recorded. value is what the
	// recipe's clients accept in a waiter's key.
	name, value string

	used     bool  // the resource was acquired
	result   error // the result of its use
	finished bool  // finishRun has released the resource
}

// run calls recipe, which must acquire the resource and pass it to h.use with the same context.
func (h *holder) run(ctx context.Context, recipe func(context.Context, *sdk.Client, hold.Hooks) error) error {
	ctx, stop := h.signals.catch(ctx, h.argv)
	defer stop()
	client, err := h.open(ctx)
	if err == nil {
		hooks := h.waitHooks(!h.noWait)
		err = h.limit.run(ctx, client, h.name, func(ctx context.Context) error { return recipe(ctx, client, hooks) })
	}
	switch {
	case !h.used:
		return waitError(ctx, err)
	case h.result != nil, h.finished:
		return h.result
	}
	return err // the recipe may have noticed a loss when it released the resource
}

// acquire is like run, for a recipe that does not manage its own session.
func (h *holder) acquire(ctx context.Context, ttl int, wait func(context.Context, *sdk.Session) (held, error)) error {
	return h.run(ctx, func(ctx context.Context, client *sdk.Client, hooks hold.Hooks) error {
		return hold.Run(ctx, client, time.Duration(ttl)*time.Second, hooks, func(s *sdk.Session) (bool, error) {
			resource, err := wait(ctx, s)
			if err != nil {
				return hold.IsOutage(err), err
			}
			return false, h.use(ctx, resource)
		})
	})
}

// use runs the job. Without one, it prints the resource's key and blocks until ctx ends.
func (h *holder) use(ctx context.Context, r held) error {
	if !h.limit.stop() {
		<-ctx.Done()
		return context.Cause(ctx)
	}

	h.used = true
	if len(h.argv) == 0 {
		h.result = h.keep(ctx, r)
		return h.result
	}
	job := h.job(h.argv, "ETCD_LOCK_KEY="+r.Key(), fmt.Sprint("ETCD_LOCK_REV=", r.Token().Revision), "MUSTER_LOCK_TOKEN="+r.Token().String())
	var stopped bool
	stopped, h.result = h.supervise(ctx, r.Context(), job, h.signals)
	if h.name != "" && !h.isEtcdctl() { // etcdctl writes no other key
		h.finished = h.finishRun(ctx, r, stopped)
	}
	return h.result
}

//nolint:contextcheck // the resource's context is only examined
func (h *holder) keep(ctx context.Context, r held) error {
	missing, expired := h.cmd.Name()+" lost on init", "session expired"
	if h.cmd.Name() == "elect" { // etcdctl's wording
		missing, expired = "elect: leadership lost on init", "elect: session expired"
	}
	if err := h.printKey(ctx, r.Key(), 0, missing); err != nil {
		return err
	}
	select {
	case <-ctx.Done():
		return nil
	case <-r.Context().Done():
		return holdEnded(r.Context(), hold.Session(r.Context()), expired)
	}
}

const adviceNames = "every key under NAME/ blocks NAME, so use a name that has no other keys below it"

// waitHooks returns hooks with which recipes warn of foreign keys and of outages. Unless wait is
// set, they give up in an outage.
func (v *invocation) waitHooks(wait bool) hold.Hooks {
	warned := false
	return hold.Hooks{
		Foreign: func(key string) {
			fmt.Fprintf(v.err, "Warning: waiting for the key %q, which belongs to another name; %s\n", key, adviceNames)
		},
		Retry: func(err error) bool {
			again := wait && hold.IsOutage(err) && v.g.disowned() == nil
			if again && (!warned || errors.Is(err, sdk.ErrSessionLost)) {
				warned = true
				v.warnWaiting(err)
			}
			return again
		},
		NotRevoked: v.warnNotRevoked,
	}
}

func (v *invocation) warnNotRevoked(s *sdk.Session, err error) {
	fmt.Fprintf(v.err, "Warning: lease %016x was not revoked (%s); it expires within %v\n",
		s.Lease(), message(err), s.TTL())
}

func (v *invocation) warnWaiting(err error) {
	next := "waiting for the cluster (check --endpoints if this lasts)"
	if errors.Is(err, sdk.ErrSessionLost) {
		next = "waiting again with a new lease"
	}
	if refusal := v.g.disowned(); refusal != nil {
		err, next = refusal, "still waiting"
	}
	fmt.Fprintf(v.err, "Warning: %s; %s\n", message(err), next)
}

// warnIfUnreachable prints a warning if the cluster cannot be reached. Commands that wait through
// outages call it so that a wrong endpoint does not go unnoticed.
func (v *invocation) warnIfUnreachable(ctx context.Context, client *sdk.Client, name string) {
	if _, err := client.Get(ctx, name+"/", sdk.WithCountOnly()); sdk.IsTransient(err) && ctx.Err() == nil {
		v.warnWaiting(err)
	}
}

// A held value is an acquired lock, permit, leadership or group membership.
type held interface {
	Context() context.Context
	Token() sdk.Token
	Key() string
}

// waitError returns the error for a failed wait, with a hint if the wait was interrupted.
func waitError(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return &failure{code: exitError, text: context.Canceled.Error(), hint: "interrupted while waiting; this client has left the wait queue", cause: err}
	}
	return err
}

// sessionLostError returns an error with the given text for a session that was lost.
func sessionLostError(s *sdk.Session, text string) error {
	cause := s.Err()
	if !errors.Is(cause, sdk.ErrSessionLost) {
		cause = sdk.ErrSessionLost // the session is about to expire
	}
	return &failure{code: exitError, text: text, cause: cause, started: true}
}

// holdEnded returns the error to report when the context of an acquired lock or similar resource
// has ended. The text argument is the message to use if the session was lost.
func holdEnded(held context.Context, s *sdk.Session, text string) error {
	if s.Err() != nil {
		return sessionLostError(s, text)
	}
	cause := context.Cause(held)
	return &failure{code: exitError, text: cause.Error(), hint: "another client may hold it now", cause: cause, started: true}
}

// printKey prints a key at revision rev, or its current value if rev is 0. If the key does not
// exist, printKey returns an error with the message missingText.
func (v *invocation) printKey(ctx context.Context, key string, rev int64, missingText string) error {
	resp, err := invoke(ctx, v, pb.NewKVClient, pb.KVClient.Range, &pb.RangeRequest{Key: []byte(key), Revision: rev})
	if err != nil {
		return err
	}
	if len(resp.GetKvs()) == 0 {
		return &failure{code: exitError, text: missingText, hint: fmt.Sprintf("key %q was deleted by another client", key)}
	}
	return v.print(getResult{RangeResponse: resp})
}
