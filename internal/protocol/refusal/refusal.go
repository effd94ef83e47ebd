// Package refusal paces the watches of a client that has reached a limit of its server.
package refusal

import (
	"context"
	"maps"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
)

const (
	firstPause, maxPause = 50 * time.Millisecond, time.Second
	// Timeout is how long a refusal affects the user's other watches, and how long a refused watch is
	// retried. A refusal may be brief, for example while a member still counts the streams of a broken
	// connection.
	Timeout = 10 * time.Second
)

// IsLimit reports whether the reason for a canceled watch is a limit. A cancellation has no code, so
// members and agents keep to these words.
func IsLimit(reason string) bool {
	return strings.Contains(reason, "watcher limit") || strings.Contains(reason, "too many watches")
}

// A Pacer makes a user's new watches take turns after one was refused. The turns share one backoff,
// whatever the number of watches. Each accepted watch adds two immediate turns, so the others follow
// within a few round trips once there is room. The zero value is ready for concurrent use.
type Pacer struct {
	mu struct {
		sync.Mutex
		users map[string]*turns
	}
}

// turns is the state of one user. Pacer.mu guards all fields but head.
type turns struct {
	head chan struct{} // a semaphore, so that only the first waiter wakes for each turn

	reason        string    // of the last refusal
	refused, next time.Time // of the last refusal, and of the next turn
	pauses        retry.Backoff
	spare         int           // turns that need no pause
	trying        bool          // a turn was taken after the last refusal
	changed       chan struct{} // closed and replaced after each result
}

func (t *turns) expired() bool { return time.Since(t.refused) > Timeout }

func (t *turns) notify() {
	close(t.changed)
	t.changed = make(chan struct{})
}

// Active reports whether any user's watch was refused recently.
func (p *Pacer) Active() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	maps.DeleteFunc(p.mu.users, func(_ string, t *turns) bool { return t.expired() })
	return len(p.mu.users) > 0
}

// Refused records that a limit has refused a watch.
func (p *Pacer) Refused(user, reason string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	t := p.mu.users[user]
	if t == nil || t.expired() {
		if p.mu.users == nil {
			p.mu.users = map[string]*turns{}
		}
		t = &turns{head: make(chan struct{}, 1), changed: make(chan struct{})}
		t.pauses = retry.Jittered(firstPause, maxPause)
		t.next = time.Now().Add(t.pauses.Next())
		p.mu.users[user] = t
	}
	t.reason, t.refused, t.spare, t.trying = reason, time.Now(), 0, false
	t.notify()
}

// MayHaveRoom records a sign that the user's next watch may be accepted, such as an accepted watch.
func (p *Pacer) MayHaveRoom(user string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if t := p.mu.users[user]; t != nil {
		t.spare += 2
		t.notify()
	}
}

// Wait waits for the user's turn, and returns "". If ctx ends or done is closed first, it returns the
// reason for the last refusal.
func (p *Pacer) Wait(ctx context.Context, user string, done <-chan struct{}) (reason string) {
	t := p.turnsOf(user)
	if t == nil {
		return ""
	}

	select {
	case t.head <- struct{}{}:
		defer func() { <-t.head }()
		return p.take(ctx, t, true, done)
	case <-ctx.Done():
	case <-done:
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return t.reason
}

// Try is like Wait, for a proxy that passes refusals on. It waits only for the result of a turn that
// another watch has taken.
func (p *Pacer) Try(ctx context.Context, user string) (reason string) {
	if !p.Active() {
		return ""
	}
	if t := p.turnsOf(user); t != nil {
		return p.take(ctx, t, false, nil)
	}
	return ""
}

func (p *Pacer) turnsOf(user string) *turns {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.users[user]
}

func (p *Pacer) take(ctx context.Context, t *turns, queue bool, done <-chan struct{}) (reason string) {
	for {
		p.mu.Lock()
		reason, changed, pause, trying := t.reason, t.changed, time.Until(t.next), t.trying
		switch {
		case ctx.Err() != nil: // the turn would be wasted
		case t.spare > 0:
			reason, t.trying, t.spare = "", true, t.spare-1
		case pause <= 0 || t.expired():
			reason, t.trying, t.next = "", true, time.Now().Add(t.pauses.Next())
		}
		p.mu.Unlock()
		if reason == "" || !queue && !trying {
			return reason
		}

		select {
		case <-time.After(pause):
		case <-changed:
		case <-ctx.Done():
			return reason
		case <-done:
			return reason
		}
	}
}
