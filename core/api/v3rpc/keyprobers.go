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

// maxKeyProbers bounds the number of remembered clients.
const maxKeyProbers = 1024

// keyProbers records when each client last read Config.ProbeKey, a key that does not exist. Only
// certain client programs read that key, so the read identifies them.
type keyProbers struct {
	key string

	mu   sync.Mutex
	last map[string]time.Time // time of the latest read, by client address
}

func (s *keyProbers) note(ctx context.Context, key []byte) {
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
	if len(s.last) >= maxKeyProbers {
		maps.DeleteFunc(s.last, func(_ string, at time.Time) bool { return time.Since(at) > time.Minute })
	}
	if s.last == nil {
		s.last = map[string]time.Time{}
	}
	if len(s.last) < maxKeyProbers {
		s.last[p.Addr.String()] = time.Now()
	}
}

// KeyProbers returns the sorted addresses of the clients that have read Config.ProbeKey after the
// given time.
func (s *Server) KeyProbers(since time.Time) []string {
	s.probers.mu.Lock()
	defer s.probers.mu.Unlock()
	var addrs []string
	for addr, at := range s.probers.last {
		if at.After(since) {
			addrs = append(addrs, addr)
		}
	}
	slices.Sort(addrs)
	return addrs
}
