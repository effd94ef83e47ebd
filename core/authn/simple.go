package authn

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// A simple token is 256 random bits and, behind a dot, the index of the log entry that
// made it known, as etcd's has.

// newToken draws a token's random part.
func newToken() string {
	b := make([]byte, 32)
	_, _ = rand.Read(b) // never fails
	return base64.RawURLEncoding.EncodeToString(b)
}

// Digest is what members know a simple token by.
func Digest(random string) []byte {
	d := sha256.Sum256([]byte(random))
	return d[:]
}

// splitToken takes a token apart.
func splitToken(token string) (random string, index uint64, ok bool) {
	random, number, ok := strings.Cut(token, ".")
	if !ok {
		return "", 0, false
	}
	index, err := strconv.ParseUint(number, 10, 64)
	return random, index, err == nil
}

// session is what a simple token stands for.
type session struct {
	user string
	// password is the stored hash at the login: once it is another one, or the user is
	// gone, so is the session.
	password string
	used     atomic.Int64 // unix nanoseconds
}

// sessions are the simple tokens that this member has heard of. One that nobody shows
// here for a while is forgotten here, as in etcd.
type sessions struct {
	ttl time.Duration
	now func() time.Time

	mu      sync.RWMutex // guards the fields below
	known   map[string]*session
	sweepAt int // how many there may be before the old ones are looked for
}

func newSessions(ttl time.Duration, now func() time.Time) *sessions {
	return &sessions{ttl: ttl, now: now, known: map[string]*session{}, sweepAt: minSweep}
}

const minSweep = 1024

// add notes a login of some time ago: a log that is replayed has old ones, too.
func (s *sessions) add(digest []byte, user, password string, at time.Time) {
	if s.now().Sub(at) > s.ttl {
		return
	}
	n := &session{user: user, password: password}
	n.used.Store(s.now().UnixNano())
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.known) >= s.sweepAt {
		for d, old := range s.known {
			if s.expired(old) {
				delete(s.known, d)
			}
		}
		s.sweepAt = max(minSweep, 2*len(s.known))
	}
	s.known[string(digest)] = n
}

func (s *sessions) expired(n *session) bool {
	return s.now().UnixNano()-n.used.Load() > int64(s.ttl)
}

// find returns the session of a token and counts that as its use.
func (s *sessions) find(random string) *session {
	digest := sha256.Sum256([]byte(random))
	s.mu.RLock()
	n := s.known[string(digest[:])]
	s.mu.RUnlock()
	if n == nil || s.expired(n) {
		return nil
	}
	n.used.Store(s.now().UnixNano())
	return n
}
