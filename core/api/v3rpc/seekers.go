package v3rpc

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/peer"

	"github.com/musterhq/muster/core/access"
)

// maxSeekers bounds how many are remembered.
const maxSeekers = 1024

// seekers remembers who has looked for one key that isn't there, and when last: some clients show by that who they are.
type seekers struct {
	key string

	mu   sync.Mutex
	last map[string]time.Time // by address
}

func (s *seekers) note(ctx context.Context, key []byte) {
	if s == nil || s.key == "" || string(key) != s.key {
		return
	}
	p, ok := peer.FromContext(ctx)
	if !ok {
		return
	}
	if _, inside := p.Addr.(access.Part); inside {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.last) >= maxSeekers {
		maps.DeleteFunc(s.last, func(_ string, at time.Time) bool { return time.Since(at) > time.Minute })
	}
	if s.last == nil {
		s.last = map[string]time.Time{}
	}
	if len(s.last) < maxSeekers {
		s.last[p.Addr.String()] = time.Now()
	}
}

// Seekers are the addresses of those who have looked for Config.Sought since.
func (s *Server) Seekers(since time.Time) []string {
	s.seekers.mu.Lock()
	defer s.seekers.mu.Unlock()
	var who []string
	for addr, at := range s.seekers.last {
		if at.After(since) {
			who = append(who, addr)
		}
	}
	slices.Sort(who)
	return who
}
