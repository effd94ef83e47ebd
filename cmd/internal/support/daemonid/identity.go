package daemonid

import (
	"bytes"
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/identity/certclock"
	"github.com/musterhq/muster/internal/identity/certmetric"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/identity/enroll/exchange"
	"github.com/musterhq/muster/internal/identity/profile"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/internal/protocol/pulse"
	"github.com/musterhq/muster/sdk"
)

const (
	// checkEvery is the longest interval at which Run asks whether the cluster accepts the identity.
	checkEvery   = 10 * time.Second
	checkTimeout = 3 * time.Second
)

// A RevokedError means that the cluster no longer accepts an identity. Its message has the remedy.
type RevokedError struct{ error }

func (e *RevokedError) Unwrap() error { return e.error }

// An Identity is the profile of a running daemon. It is safe for concurrent use.
type Identity struct {
	*profile.Profile
	fixed []string // the configured endpoints, if any
	log   *slog.Logger

	offer   atomic.Pointer[enroll.Token] // a token that Run has not considered yet
	wake    chan struct{}
	checked chan struct{} // closed after the first round of Run
	refusal atomic.Pointer[RevokedError]
	given   atomic.Pointer[enroll.Token] // the token of the last Offer, if any
	ignored atomic.Pointer[ignoredToken]
	rights  atomic.Pointer[enroll.Rights] // nil until the cluster has reported them; see rights.go
	// OnRights, if it is set before Run, is called when an agent's rights have changed.
	OnRights func()

	// See foreign.go.
	suspect   atomic.Pointer[enroll.Token]
	suspected chan struct{} // signals a new suspect
	vetting   chan struct{} // semaphore that guards foreign
	foreign   error         // the verdict that stops the daemon
	onForeign func(error)

	// Only the goroutine of Run uses these.
	pending      *enroll.Token // the offered token, until the cluster has answered
	refusedToken string        // the ID of the last token that could not replace a refused identity
	// accepted holds the result of the last check for as long as the member's beats confirm it.
	accepted pulse.MemberCache[*pb.MemberListResponse]
	rightsAt *uint64 // the auth revision at which the rights were last read, if they were
}

// An ignoredToken is a token for a change of rights that the cluster has refused.
type ignoredToken struct {
	id     string
	reason *enroll.Refusal
}

func newIdentity(p *profile.Profile, endpoints []string, log *slog.Logger) *Identity {
	p.MayMoveTo(endpoints...)
	return &Identity{
		Profile: p, fixed: endpoints, log: log, wake: make(chan struct{}, 1), checked: make(chan struct{}),
		suspected: make(chan struct{}, 1), vetting: make(chan struct{}, 1),
	}
}

// Endpoints returns the configured endpoints, or else the members as of the last renewal.
func (id *Identity) Endpoints() []string {
	if len(id.fixed) > 0 {
		return id.fixed
	}
	return slices.Sorted(slices.Values(id.Profile.Endpoints())) // each member lists itself first
}

// AddTo reports the identity's certificate, CAs and failed renewals.
func (id *Identity) AddTo(c *certmetric.Collector, use, caUse certmetric.Use) {
	c.Add(use, id.Certificate)
	c.Add(caUse, func() *x509.Certificate { return certmetric.NextCA(id.CAs(), certclock.Now()) })
	c.AddFailures(id.Failures)
}

// Problem returns a *RevokedError, another reason why the certificate is not kept valid, or nil.
func (id *Identity) Problem() error {
	if refusal := id.refusal.Load(); refusal != nil {
		return refusal
	}
	err := id.Profile.Problem()
	if profile.IsDisowned(err) {
		return &RevokedError{err}
	}
	return err
}

// TokenProblem returns why the configured token has not changed the identity's rights, or nil.
func (id *Identity) TokenProblem() error {
	given, ignored := id.given.Load(), id.ignored.Load()
	if given == nil || ignored == nil || given.ID != ignored.id {
		return nil
	}
	// A token that was used long ago may stay on the disk.
	if code := ignored.reason.Code; code == enroll.TokenSpent || code == enroll.TokenUnknown {
		return nil
	}
	return fmt.Errorf("the rights of %s have not changed: %w; set the new rights on that token, or remove the refused token to keep the present rights", id.User(), ignored.reason)
}

// Offer makes Run check the identity now. Run uses the token of s if the identity was revoked, or if
// the token is for the identity's own name.
func (id *Identity) Offer(s *Stored) {
	if s.unusable != nil {
		id.log.Warn("ignoring an unusable enrollment token; the existing identity needs none", "error", s.unusable)
	}
	id.given.Store(s.Token)
	id.suspectToken(s.Token)
	if s.Token != nil && s.Token.ID != id.TokenID() {
		id.offer.Store(new(withEndpoints(*s.Token, id.fixed)))
	}
	id.Recheck()
}

// Recheck makes Run ask now whether the cluster accepts the identity. It does not block.
func (id *Identity) Recheck() { chanutil.Signal(id.wake) }

// Checked returns a channel that is closed once Run has checked the identity and tried the token.
func (id *Identity) Checked() <-chan struct{} { return id.checked }

// Run keeps the identity valid until ctx ends. The clients must use the identity's TLS
// configuration, and the first of them must not log in as another user. Run updates their
// endpoints, and reconnects them only after enrolling again. For generation, see
// [profile.Profile.Keep]. Run may be called only once.
func (id *Identity) Run(ctx context.Context, generation func(context.Context) (uint64, error), clients ...*sdk.Client) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for _, c := range clients {
		id.MarkStable(c.Conn())
	}
	wg.Go(func() { id.Keep(ctx, id.log, generation) })
	wg.Go(func() { id.vetTokens(ctx) })
	markChecked := sync.OnceFunc(func() { close(id.checked) })
	tracker := pulse.Of(clients[0].Conn())
	for endpoints := clients[0].Endpoints(); ctx.Err() == nil; {
		changed, pushed := id.Changed(), tracker.Changed()
		if s, ok := tracker.Current(); ok {
			id.Observe(s.Generation)
		}
		if now := id.Endpoints(); len(id.fixed) == 0 && !slices.Equal(now, endpoints) {
			endpoints = now
			id.setEndpoints(clients, now)
		}
		if answered := id.check(ctx, clients[0]); id.tryToken(ctx, answered) {
			for _, c := range clients {
				c.RenewTLS() // the next handshake loads the new key
			}
			id.rightsAt = nil
		}
		id.followRights(ctx, clients[0], tracker)
		markChecked()
		id.sleep(ctx, changed, pushed, tracker)
	}
}

// sleep waits until the next round of Run. changed and pushed are the profile's and the tracker's
// channels from the start of the last round.
func (id *Identity) sleep(ctx context.Context, changed, pushed <-chan struct{}, tracker *pulse.Tracker) {
	due := time.After(checkEvery - rand.N(checkEvery/4))
	for {
		select {
		case <-pushed:
			pushed = tracker.Changed()
			if s, ok := tracker.Current(); ok {
				id.Observe(s.Generation)
			}
			if !id.rightsAreDue(tracker) {
				continue
			}
		case <-due:
		case <-changed:
			id.accepted.Forget()
		case <-id.wake:
			id.accepted.Forget()
		case <-ctx.Done():
		}
		return
	}
}

func (id *Identity) setEndpoints(clients []*sdk.Client, endpoints []string) {
	id.log.Info("the cluster's members have changed", "endpoints", endpoints)
	for _, c := range clients {
		if err := c.SetEndpoints(endpoints...); err != nil {
			id.log.Warn("cannot change the endpoints", "error", err)
		}
	}
}

// check lists the members, which only an accepted identity may do. It reports whether the cluster
// has said if it accepts the identity. It needs no request while beats show that nothing changed.
func (id *Identity) check(ctx context.Context, client *sdk.Client) (answered bool) {
	ctx = clientinfo.Background(ctx, checkTimeout)
	r, err := id.accepted.Get(pulse.Of(client.Conn()), func() (*pb.MemberListResponse, error) {
		return pb.NewClusterClient(client.Conn()).MemberList(ctx, &pb.MemberListRequest{})
	})
	switch {
	case errors.Is(err, sdk.ErrUnauthenticated):
		refusal := &RevokedError{id.FillRights(errors.New(status.Convert(err).Message()))}
		if id.refusal.CompareAndSwap(nil, refusal) {
			id.log.Error("the cluster refuses this identity", "user", id.User(), "error", refusal)
		}
		return true
	case err != nil:
		return profile.IsDisowned(id.Profile.Problem()) // an expired certificate gets no further than the handshake
	}
	id.refusal.Store(nil)
	if profile.IsDisowned(id.Profile.Problem()) {
		id.Doubt() // a restore has undone the revocation
	}
	// Otherwise replacing the members one by one could leave the identity without an endpoint.
	if len(id.fixed) == 0 && id.Lags(r.GetHeader().GetClusterId(), r.GetMembers()) {
		id.Doubt()
	}
	return true
}

// tokenForReturn returns the configured token if the identity is an ephemeral host that has lost its
// name, and otherwise nil.
func (id *Identity) tokenForReturn() *enroll.Token {
	t := id.given.Load()
	if t == nil || t.ID == id.refusedToken || id.Rights().Ephemeral == 0 || !errors.As(id.Problem(), new(*RevokedError)) {
		return nil
	}
	return new(withEndpoints(*t, id.fixed))
}

// tryToken passes an offered token to [profile.Enroll], and reports whether it was used. Once the
// cluster has answered, it drops the token, which must not undo a later revocation.
func (id *Identity) tryToken(ctx context.Context, answered bool) (enrolled bool) {
	offer := id.offer.Swap(nil)
	t := cmp.Or(offer, id.pending)
	if given := id.given.Load(); t == nil || given == nil || given.ID != t.ID { // a reload may have taken it away
		offer, t = nil, id.tokenForReturn()
	}
	id.pending = t
	if t == nil || offer == nil && !answered {
		return false
	}
	oldToken, oldCert := id.TokenID(), id.Certificate()
	attempt, cancel := context.WithCancel(ctx)
	defer cancel()
	if id.Rights().Ephemeral > 0 { // the wait for a name must not keep Run from a new token
		defer time.AfterFunc(checkEvery, cancel).Stop()
	}
	p, err := profile.Enroll(attempt, id.Dir(), *t, id.Name(), id.log)
	enrolled = err == nil && p.TokenID() == t.ID && (t.ID != oldToken || !bytes.Equal(p.Certificate().RawSubjectPublicKeyInfo, oldCert.RawSubjectPublicKeyInfo))
	switch {
	case enrolled:
		id.refusal.Store(nil)
		id.ignored.Store(nil)
		id.log.Info("enrolled with the new token", "user", p.User(), "services", p.Rights().Services, "roles", p.Rights().Roles)
	case err != nil && ctx.Err() == nil:
		id.log.Warn("cannot use the enrollment token", "error", err)
	case err == nil && profile.IsDisowned(p.Problem()):
		id.refusal.Store(&RevokedError{p.Problem()}) // it also says why the token was refused
		id.refusedToken = t.ID
	case err == nil && p.Refusal(t.ID) != nil:
		id.ignored.Store(&ignoredToken{t.ID, p.Refusal(t.ID)})
	}
	if enrolled || answered && !errors.As(err, new(*exchange.UnansweredError)) {
		id.pending = nil
	}
	return enrolled
}
