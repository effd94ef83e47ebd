package catalog

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/identity/binding"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/internal/protocol/follow"
	"github.com/musterhq/muster/internal/protocol/pulse"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/cache"
)

// fallbackRetries is the number of ping intervals between attempts to leave the fallback.
const fallbackRetries = 12

var (
	errReplaced    = errors.New("the cluster was restored or replaced")
	errUnconfirmed = errors.New("no member has confirmed that the followed topics are current")
)

// usedFreshness tracks the age of the partial snapshot.
type usedFreshness struct {
	confirmed time.Time // when the snapshot was last known to be current
	heard     time.Time // when the last confirmation arrived; zero before the first
	broken    time.Time // when the last confirmed stream ended; zero while it lasts
	// err is why the last stream ended. failed is set if that stream was never confirmed.
	err    error
	failed bool
}

// staleness implements Staleness for the partial snapshot. As with a whole copy, a move to another
// member does not count unless it takes a ping interval.
func (u *follower) staleness(s *Snapshot) time.Duration {
	now := time.Now()
	u.mu.RLock()
	f := u.mu.usedFreshness
	u.mu.RUnlock()
	age := now.Sub(f.confirmed)
	if s == nil || s.fromFile || f.heard.IsZero() || now.Sub(f.heard) > 2*follow.Heartbeat || age > 3*follow.Heartbeat ||
		!f.broken.IsZero() && now.Sub(f.broken) >= u.pingInterval() || u.c.outdated(s) {
		return max(age, 1)
	}
	return 0
}

// streamErr returns why the partial snapshot is not current, or nil if no cause is known.
func (u *follower) streamErr() error {
	u.mu.RLock()
	f := u.mu.usedFreshness
	u.mu.RUnlock()
	if !f.heard.IsZero() && time.Since(f.heard) > follow.Silence {
		return cmp.Or(f.err, errUnconfirmed)
	}
	if f.failed || u.staleness(u.c.Snapshot()) > 0 {
		return f.err
	}
	return nil
}

// outage returns an error if no new topic can be expected soon.
func (u *follower) outage() error {
	u.mu.RLock()
	f, fallback := u.mu.usedFreshness, u.mu.fallback
	u.mu.RUnlock()
	switch {
	case u.ctx.Err() != nil:
		return errClosed
	case fallback:
		return u.wholeErr()
	case f.failed:
		return f.err
	case !f.heard.IsZero() && u.staleness(u.c.Snapshot()) > 0:
		return cmp.Or(f.err, errUnconfirmed)
	}
	return nil
}

// run keeps a stream open until the catalog is closed.
func (u *follower) run() {
	first := cmp.Or(max(u.c.cfg.MinBackoff, 0), cache.DefaultMinBackoff)
	limit := u.c.cfg.MaxBackoff
	if limit < first {
		limit = max(cache.DefaultMaxBackoff, first)
	}
	// New topics fail while there is no stream, so the wait is no longer than a ping interval.
	backoff := retry.Jittered(first, max(first, min(limit, u.pingInterval())))
	defer time.AfterFunc(staleStartDelay, u.startStale).Stop()
	history := "" // as last reported by a member
	for u.ctx.Err() == nil {
		s := session{u: u, history: history}
		began, recovered := time.Now(), clientinfo.Recovered(u.c.cfg.Client.Conn())
		err := s.follow()
		history = s.history
		if u.ctx.Err() != nil {
			return
		}
		if s.live && time.Since(s.started) > first {
			backoff.Reset()
		}
		if status.Code(err) == codes.Unimplemented {
			u.fallBack(first)
			u.awaitRetry()
			continue
		}
		u.recordFailure(err, s.live)
		delay := backoff.Next()
		if !s.live {
			delay -= time.Since(began) // the client has already waited for a connection
		}
		select {
		case <-u.ctx.Done():
		case <-time.After(delay):
		case <-recovered:
			retry.Sleep(u.ctx, backoff.Delay(0)) // other calls may keep succeeding while this one fails
		}
	}
}

// awaitRetry waits until it is time to try leaving the fallback. That is soon if the user may not
// read the whole registry, because the catalog then gets no data at all.
func (u *follower) awaitRetry() {
	step := (u.pingInterval() + rand.N(u.pingInterval())) / 2
	for range fallbackRetries {
		if !retry.Sleep(u.ctx, step) || errors.Is(u.wholeErr(), sdk.ErrPermissionDenied) {
			return
		}
	}
}

func (u *follower) recordFailure(err error, wasLive bool) {
	replaced := errors.Is(err, errReplaced) || errors.Is(err, binding.ErrOtherCluster) && wasLive
	u.mu.Lock()
	repeated := u.mu.failed
	u.mu.err, u.mu.failed = err, !wasLive && !replaced
	u.mu.Unlock()
	switch {
	case replaced:
		u.c.logger.Info("the cluster was restored or replaced; reading the followed topics again")
	case wasLive || repeated:
		u.c.logger.Debug("the stream of followed topics has ended", "error", err)
	default:
		u.c.logger.Warn("cannot update the followed topics; serving cached data", "error", err)
	}
	u.c.wake()
}

// A session is the state of one stream.
type session struct {
	u *follower
	// history is the history ID of the topics whose digests are offered, or "" for any.
	history string
	started time.Time
	epoch   *binding.Epoch
	// awaited counts the subscriptions that must be answered before anything is published. Until
	// then, the topics are at different revisions.
	awaited int
	live    bool   // the stream has confirmed a snapshot
	warned  bool   // a refused service has been logged
	ack     uint64 // the acknowledgement that is due with the next snapshot
	upkeep
}

// follow opens a stream and applies its frames until it ends.
func (s *session) follow() error {
	u, conn := s.u, s.u.c.cfg.Client.Conn()
	stream, err := follow.Open(u.ctx, conn)
	if err != nil {
		return err
	}
	defer stream.Close()
	s.started = time.Now()
	s.subscribe(stream)
	defer u.detach(s)
	defer s.stopWatching()
	for {
		f, err := stream.Recv()
		if s.epoch != nil && s.epoch.Replaced() != nil {
			return errReplaced
		}
		if err != nil {
			return err
		}
		if s.epoch == nil {
			s.epoch = binding.Of(conn).Current()
			defer context.AfterFunc(s.epoch.Context(), stream.Close)() //nolint:gocritic // runs once
		}
		pulse.Of(conn).Cover(s.epoch, f.Rev, f.Auth.Enabled, f.Auth.Revision)
		if err := s.apply(&f, time.Now()); err != nil {
			return err
		}
	}
}

// subscribe asks a new stream for every topic. Those with content come first.
func (s *session) subscribe(stream *follow.Stream) {
	u := s.u
	u.c.publishing.Lock()
	defer u.c.publishing.Unlock()
	u.mu.Lock()
	defer u.mu.Unlock()
	s.history = cmp.Or(u.c.cfg.Client.History(), s.history)
	held := []follow.Subscription{{}} // the base topic is first
	var others []follow.Subscription
	for t, sub := range u.mu.subs {
		if sub.state == nil && sub.pins == 0 && !sub.lasting && sub.idle(s.started) > sweepEvery {
			delete(u.mu.subs, t) // asked for during the outage, and no longer
			continue
		}
		sub.answered, sub.refusal = false, nil
		offer := follow.Subscription{Topic: t.wire()}
		if st := sub.state; st != nil && (s.history == "" || st.history == s.history) {
			offer.Digest = st.digest
		}
		if sub.awaited = sub.state != nil || t.kind == kindBase; sub.awaited {
			s.awaited++
		}
		switch {
		case t.kind == kindBase:
			held[0] = offer
		case sub.awaited:
			held = append(held, offer)
		default:
			others = append(others, offer)
		}
	}
	u.mu.stream, u.mu.outbox, u.mu.synced = stream, follow.Request{}, u.mu.syncs
	u.sendLocked(func(r *follow.Request) { r.Subscribe = append(held, others...) })
}

// detach records that the session's stream has ended.
func (u *follower) detach(s *session) {
	u.c.publishing.Lock()
	defer u.c.publishing.Unlock()
	u.mu.Lock()
	u.mu.stream = nil
	if s.live {
		u.mu.broken = time.Now()
	}
	u.mu.Unlock()
	if w := u.whole.Load(); w != nil && w.leaving {
		w.leaving = false
		u.serve(Change{})
	}
}

// sendLocked lets fill add to the next request. It does not block, and does nothing while there is no
// stream.
func (u *follower) sendLocked(fill func(*follow.Request)) {
	if u.mu.stream == nil {
		return
	}
	fill(&u.mu.outbox)
	u.mu.queued = true
	if !u.mu.sending {
		u.mu.sending = true
		u.startLocked(u.flush)
	}
}

// flush sends requests until none is left.
func (u *follower) flush() {
	for {
		u.mu.Lock()
		stream, r := u.mu.stream, u.mu.outbox
		more := u.mu.queued && stream != nil
		u.mu.outbox, u.mu.queued, u.mu.sending = follow.Request{}, false, more
		u.mu.Unlock()
		if !more {
			return
		}
		if stream.Send(r) != nil {
			stream.Close()
		}
	}
}

// askStream asks for a frame with the cluster's current revision, unless one is on its way.
func (u *follower) askStream() {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.mu.synced >= u.mu.syncs {
		u.sendLocked(func(r *follow.Request) {
			u.mu.syncs++
			r.Sync = u.mu.syncs
		})
	}
}

// apply stages the updates of a frame, and publishes them once all topics are at its revision.
func (s *session) apply(f *follow.Frame, now time.Time) error {
	u := s.u
	u.c.publishing.Lock()
	defer u.c.publishing.Unlock()
	s.history = f.Cluster.History
	for i := range f.Updates {
		if err := s.stage(&f.Updates[i], f); err != nil {
			return err
		}
	}
	if f.Synced != 0 {
		u.mu.Lock()
		u.mu.synced = max(u.mu.synced, f.Synced)
		u.mu.Unlock()
	}
	s.ack = cmp.Or(f.Ack, s.ack)
	if s.awaited > 0 || !s.live && !f.Current {
		return nil
	}
	reread, err := s.tendRetained(f, now)
	if err != nil {
		return err
	}
	return s.publish(f, reread, now)
}

// publish commits the staged updates at the revision of f. reread is set if the overrides of
// retained instances may have changed.
func (s *session) publish(f *follow.Frame, reread bool, now time.Time) error {
	u, old := s.u, s.u.part
	replaced := old != nil && (old.history != f.Cluster.History || f.Rev < old.rev)
	if s.live && replaced {
		return errReplaced
	}
	resync := old == nil || old.fromFile || replaced
	if replaced {
		u.floor = 0
	}
	if resync {
		u.syncedAt, u.fromFile = now, false
		u.c.resyncs.Add(1)
	}
	relinked := u.cluster == nil || u.cluster.DC != f.Cluster.DC
	u.rev, u.cluster = f.Rev, f.Cluster
	if relinked {
		u.swept = time.Time{}
	}
	u.sweep(now)
	if f.Current {
		u.confirm(now, f.Age, !s.live)
		s.live = true
	}
	u.reviewWhole(now)
	if resync || reread || len(u.staged) > 0 || old.rev != f.Rev || old.part.cluster != f.Cluster {
		u.commit(now, resync)
	} else if u.whole.Load() != nil {
		u.serve(Change{})
	}
	if old != nil && old.Filtered() && !f.Cluster.Filtered {
		u.mu.Lock()
		if u.all.pins > 0 {
			u.startWholeLocked()
		}
		u.mu.Unlock()
	}
	if s.ack != 0 {
		u.mu.Lock()
		u.sendLocked(func(r *follow.Request) { r.Ack = s.ack })
		u.mu.Unlock()
		s.ack = 0
	}
	return nil
}

// confirm records that the topics were current a given time ago.
func (u *follower) confirm(now time.Time, age time.Duration, firstOfStream bool) {
	u.mu.Lock()
	recovered, migrated := u.mu.failed, u.mu.fallback
	at := now.Add(-age)
	if !u.mu.heard.IsZero() && u.mu.confirmed.After(at) {
		at = u.mu.confirmed
	}
	u.mu.usedFreshness, u.mu.fallback = usedFreshness{confirmed: at, heard: now}, false
	u.mu.Unlock()
	switch {
	case migrated:
		u.c.logger.Info("the members now serve topics; following only those in use")
	case recovered:
		u.c.logger.Info("the followed topics are current again")
	}
	if u.file != nil && (firstOfStream || u.file.outdated(at)) {
		u.saveSoon(now)
	}
}

// stage applies one update to its subscription.
func (s *session) stage(update *follow.Update, f *follow.Frame) error {
	u := s.u
	u.mu.RLock()
	sub := u.mu.subs[topicOf(update.Topic)]
	u.mu.RUnlock()
	if sub == nil {
		return nil
	}
	old := sub.state
	switch update.Mode {
	case follow.Denied:
		err := &refusal{update.Reason, update.Forbidden}
		if sub.topic.kind == kindBase {
			return fmt.Errorf("the member refuses to serve the registry: %w", err)
		}
		// Clients can ask for any number of names. A change of permissions starts a new stream.
		if sub.topic.kind == kindService && !s.warned {
			s.warned = true
			u.c.logger.Warn("the member refuses to serve a service, so lookups of it fail; further refusals are not logged", "topic", sub.topic, "error", err)
		}
		u.mu.Lock()
		sub.state, sub.refusal = nil, err
		u.mu.Unlock()
		u.c.wake()
	case follow.Delta, follow.Unchanged:
		if old == nil || update.Mode == follow.Delta && !sub.answered || update.Mode == follow.Unchanged && update.Digest != old.digest {
			return nil // it belongs to an earlier subscription
		}
		if old.history != f.Cluster.History {
			return errReplaced // the next stream offers no digest
		}
		fallthrough
	case follow.Complete:
		sub.state = old.next(sub, update, f)
		u.countRecords(sub, update)
		u.mu.Lock()
		sub.refusal, sub.lasting = nil, sub.lasting || sub.state.hasService()
		u.mu.Unlock()
	default:
		return nil
	}
	sub.answered = true
	if sub.awaited {
		sub.awaited = false
		s.awaited--
	}
	if sub.state != old {
		u.staged = append(u.staged, sub)
	}
	return nil
}

// countRecords adds an update that has been applied to the catalog's statistics.
func (u *follower) countRecords(sub *subscription, update *follow.Update) {
	if update.Mode == follow.Delta {
		u.c.events.Add(uint64(len(update.Records) + len(update.Removed)))
	}
	for i := range update.Records {
		if at, ok := findItem(sub.state.items, update.Records[i].Key); ok && sub.state.items[at].err != nil {
			if u.c.undecodable.Add(1) <= maxLogged {
				u.c.logger.Warn("skipping undecodable registry value", "topic", sub.topic, "error", sub.state.items[at].err)
			}
		}
	}
}
