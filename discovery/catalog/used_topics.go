package catalog

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/protocol/follow"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

const (
	// lastingIdle is how long a service that has existed, or a list of names, stays followed after
	// its last use. It covers weekly jobs.
	lastingIdle = 8 * 24 * time.Hour
	// briefIdle is the same for absent services, nodes and addresses.
	briefIdle = 10 * time.Minute
	// allIdle is the same for AllTopic.
	allIdle = 20 * time.Minute

	// maxBrief and maxLasting limit the topics of each class that are not pinned. With maxAdded, they
	// leave room for pins below follow.MaxTopics.
	maxBrief   = 2048
	maxLasting = 10240
	// maxAdded limits the topics that are added between two sweeps, and thus during an outage.
	maxAdded = 2048

	// A sweep evicts topics. It runs after sweepEvery, or once sweepAfter topics have been added.
	sweepEvery = 30 * time.Second
	sweepAfter = 256

	// wholePoll is how often Require checks whether the registry can be copied.
	wholePoll = 50 * time.Millisecond
)

var (
	errTooManyTopics = errors.New("too many new names are being looked up: try again later")
	errClosed        = errors.New("the catalog is closed")
	errFiltered      = &refusal{"permission denied: following it needs read permission for " + registry.Prefix, true}
)

// A subscription is a topic that the follower wants.
type subscription struct {
	topic Topic
	// used is set by each use, and cleared when lastUsed is updated. A lookup thus reads no clock.
	used atomic.Bool

	// The fields below are guarded by follower.mu.

	lastUsed time.Time
	added    time.Time
	pins     int
	lasting  bool
	refusal  error
	twin     *subscription // see pinTwins

	// The fields below are guarded by Catalog.publishing.

	state *topicState // the latest state, which may not be published yet; nil if there is none
	// answered is set once the current stream has answered the subscription. awaited is set while
	// the stream's first snapshot must wait for that.
	answered, awaited bool
	evicted           bool
}

func (sub *subscription) markUsed() {
	if !sub.used.Load() {
		sub.used.Store(true)
	}
}

// idle returns for how long the topic has not been used. The caller must hold follower.mu.
func (sub *subscription) idle(now time.Time) time.Duration {
	if sub.used.Swap(false) || sub.pins > 0 {
		sub.lastUsed = now
	}
	return now.Sub(sub.lastUsed)
}

// A refusal is a member's reason for not serving a topic.
type refusal struct {
	reason    string
	forbidden bool
}

func (r *refusal) Error() string { return r.reason }

func (r *refusal) Is(target error) bool { return r.forbidden && target == sdk.ErrPermissionDenied }

// addLocked returns the subscription to t, which it creates if necessary. t must be valid.
func (u *follower) addLocked(t Topic) *subscription {
	if t.kind == kindAll {
		u.all.markUsed()
		if s := u.c.Snapshot(); s == nil || !s.Filtered() {
			u.startWholeLocked()
		}
		return &u.all
	}
	sub := u.mu.subs[t]
	if sub != nil {
		sub.markUsed()
		return sub
	}
	t = t.clone() // the names may be parts of a large request
	now := time.Now()
	sub = &subscription{topic: t, added: now, lastUsed: now, lasting: t.kind == kindNames}
	u.mu.subs[t] = sub
	u.mu.added++
	u.sendLocked(func(r *follow.Request) { r.Subscribe = append(r.Subscribe, follow.Subscription{Topic: t.wire()}) })
	return sub
}

// require implements Require.
func (u *follower) require(ctx context.Context, topics []Topic) (*Snapshot, error) {
	for {
		next := *u.c.next.Load()
		s := u.c.Snapshot()
		missing, err := u.request(s, topics)
		if s != nil && missing == nil {
			return s, nil
		}
		var poll <-chan time.Time
		if err == nil && u.whole.Load() != nil {
			// A whole copy does not signal its errors.
			poll = time.After(wholePoll)
			u.askWhole()
		}
		if err == nil {
			select {
			case <-next:
				continue
			case <-poll:
				continue
			case <-ctx.Done():
				err = ctx.Err()
			}
		}
		what := "the registry"
		if missing != nil {
			what = missing.String()
		}
		return nil, fmt.Errorf("%.600s is %w: %w", what, ErrNotFollowed, err)
	}
}

// request subscribes to the topics that s, which may be nil, does not know. It returns one of them,
// and an error if waiting for it is futile.
func (u *follower) request(s *Snapshot, topics []Topic) (missing *Topic, err error) {
	for i, t := range topics {
		switch {
		case s != nil && s.Knows(t):
			continue
		case s != nil:
			t, _ = s.resolve(t)
		case !t.valid(), t.kind != kindService && t.scope != "":
			continue // only a snapshot can tell whether the data centre is the local one
		}
		if refused := u.want(t); missing == nil || err == nil && refused != nil {
			missing, err = &topics[i], refused
		}
	}
	if err == nil && (s == nil || missing != nil) {
		err = u.outage()
	}
	return missing, err
}

// want subscribes to t. It returns an error if t has been refused.
func (u *follower) want(t Topic) error {
	u.mu.Lock()
	if t.kind != kindAll && u.mu.subs[t] == nil && u.mu.added >= maxAdded {
		u.mu.Unlock()
		return cmp.Or(u.outage(), errTooManyTopics)
	}
	err := u.addLocked(t).refusal
	copying := u.whole.Load() != nil
	u.mu.Unlock()
	switch {
	case t.kind != kindAll:
		return err
	case !copying:
		return errFiltered
	}
	return u.wholeErr()
}

// noteUse records the use of t in the whole snapshot s, so that t is known when the whole copy ends.
func (u *follower) noteUse(s *Snapshot, t Topic) {
	u.mu.RLock()
	sub := u.mu.subs[t]
	u.mu.RUnlock()
	if sub != nil {
		sub.markUsed()
		return
	}
	if t.kind != kindNames && (t.kind != kindService || s.Service(t.scope, t.name) == nil) {
		return
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	if len(u.mu.subs) < maxLasting {
		u.addLocked(t).lasting = true
		if u.file != nil {
			u.scheduleLocked(time.Now().Add(saveDelay))
		}
	}
}

// pin implements Pin.
func (u *follower) pin(topics []Topic) (release func()) {
	var pinned []*subscription
	s := u.c.Snapshot()
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, t := range topics {
		if s != nil {
			t, _ = s.resolve(t)
		}
		if t.valid() {
			sub := u.addLocked(t)
			sub.pins++
			pinned = append(pinned, sub)
		}
	}
	return sync.OnceFunc(func() {
		u.mu.Lock()
		defer u.mu.Unlock()
		for _, sub := range pinned {
			sub.pins--
			sub.markUsed()
		}
	})
}

// pinTwinsLocked handles the topics that were pinned under the name of the local data centre before
// that name was known. Each keeps the corresponding local topic pinned.
func (u *follower) pinTwinsLocked(dc string) {
	for t, sub := range u.mu.subs {
		if t.kind != kindService && t.scope == dc && dc != "" && sub.pins > 0 && sub.twin == nil {
			t.scope = ""
			sub.twin = u.addLocked(t)
			sub.twin.pins++
		}
	}
}

// sweep evicts the topics that are idle or exceed the limits. It runs only while the stream is
// current, so nothing is evicted during an outage.
func (u *follower) sweep(now time.Time) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.mu.added < sweepAfter && now.Sub(u.swept) < sweepEvery {
		return
	}
	if now.Sub(u.swept) >= sweepEvery {
		u.retryLocked()
	}
	u.swept, u.mu.added = now, 0
	u.pinTwinsLocked(u.cluster.DC)
	var brief, lasting []*subscription
	for _, sub := range u.mu.subs {
		switch idle := sub.idle(now); {
		case sub.pins > 0:
		case !sub.answered:
			// It stays, because a request cannot both add and remove a topic.
			if !sub.lasting {
				u.mu.added++
			}
		case idle > lastingIdle, idle > briefIdle && !sub.lasting:
			u.evictLocked(sub)
		case sub.lasting:
			lasting = append(lasting, sub)
		default:
			brief = append(brief, sub)
		}
	}
	u.trimLocked(brief, maxBrief)
	u.trimLocked(lasting, maxLasting)
}

// trimLocked evicts the least recently used of subs until no more than limit remain.
func (u *follower) trimLocked(subs []*subscription, limit int) {
	if len(subs) > limit {
		slices.SortFunc(subs, func(a, b *subscription) int { return b.lastUsed.Compare(a.lastUsed) })
		for _, sub := range subs[limit:] {
			u.evictLocked(sub)
		}
	}
}

func (u *follower) evictLocked(sub *subscription) {
	delete(u.mu.subs, sub.topic)
	if sub.twin != nil {
		sub.twin.pins--
	}
	sub.state, sub.evicted = nil, true
	u.staged = append(u.staged, sub)
	u.sendLocked(func(r *follow.Request) { r.Unsubscribe = append(r.Unsubscribe, sub.topic.wire()) })
}

// retryLocked subscribes again to the topics in use that the member has refused for lack of room. A
// change of permissions needs no such step, because it ends the stream.
func (u *follower) retryLocked() {
	for t, sub := range u.mu.subs {
		if sub.answered && sub.refusal != nil && !errors.Is(sub.refusal, sdk.ErrPermissionDenied) && (sub.pins > 0 || sub.used.Load()) {
			sub.answered = false
			u.sendLocked(func(r *follow.Request) { r.Subscribe = append(r.Subscribe, follow.Subscription{Topic: t.wire()}) })
		}
	}
}

// status implements Following.
func (u *follower) status() (st FollowStatus) {
	u.mu.Lock()
	defer u.mu.Unlock()
	st.Fallback = u.mu.fallback
	st.AllInUse = u.whole.Load() != nil && u.all.idle(time.Now()) <= allIdle
	for t, sub := range u.mu.subs {
		switch {
		case t.kind == kindBase:
		case sub.refusal != nil && sub.idle(time.Now()) > briefIdle:
		case sub.refusal != nil:
			if st.Refused == nil {
				st.Refused = map[Topic]error{}
			}
			st.Refused[t] = sub.refusal
		case t.kind != kindService:
			st.Others++
		case sub.lasting:
			st.Services++
		default:
			st.Absent++
		}
	}
	return st
}
