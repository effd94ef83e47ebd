package unixuser

import (
	"context"
	"os/exec"
	"os/user"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/identity/enroll"
)

const (
	// overflowID is the number of every process whose user has none in this user namespace.
	overflowID = 65534
	// lookupTimeout limits the wait for a directory.
	lookupTimeout = 5 * time.Second
	// retryAfter is the shortest time between two lookups of one user.
	retryAfter = time.Second
)

// A User is a Unix user that has a connection. It is safe for concurrent use.
type User struct {
	id          uint32
	connections int // guarded by listener.mu
	name        atomic.Pointer[string]

	mu       sync.Mutex // held during a lookup
	lookedUp time.Time
}

// Network implements net.Addr.
func (*User) Network() string { return "unix" }

// String implements net.Addr. It does not wait for the name.
func (u *User) String() string { return "uid " + u.number() }

func (u *User) number() string { return strconv.FormatUint(uint64(u.id), 10) }

// IsOverflow reports whether u may stand for several users.
func (u *User) IsOverflow() bool { return u.id == overflowID }

// Name returns the user's name, or else its number. The first call looks it up.
func (u *User) Name() string {
	if name := u.name.Load(); name != nil {
		return *name
	}
	return u.Retry()
}

// Retry is like Name, but repeats a lookup that has found nothing, because a directory may have been
// unreachable.
func (u *User) Retry() string {
	u.mu.Lock()
	defer u.mu.Unlock()
	if name := u.name.Load(); name != nil && (*name != u.number() || time.Since(u.lookedUp) < retryAfter) {
		return *name
	}

	name := lookUp(u.number())
	// A name that consists of digits would get the grant of the user with that number.
	if !enroll.IsUnixName(name) || strings.Trim(name, "0123456789") == "" {
		name = u.number()
	}
	u.name.Store(&name)
	u.lookedUp = time.Now()
	return name
}

// askingDirectory is held while getent runs.
var askingDirectory sync.Mutex

// lookUp returns the name that belongs to a user's number, or "".
func lookUp(number string) string {
	if found, err := user.LookupId(number); err == nil {
		return found.Username
	}

	// A static binary reads only /etc/passwd, which lacks dynamic users and those of a directory.
	askingDirectory.Lock()
	defer askingDirectory.Unlock()
	ctx, cancel := context.WithTimeout(context.Background(), lookupTimeout)
	defer cancel()
	entry, _ := exec.CommandContext(ctx, "getent", "passwd", number).Output() // empty on failure
	name, _, _ := strings.Cut(string(entry), ":")
	return name
}
