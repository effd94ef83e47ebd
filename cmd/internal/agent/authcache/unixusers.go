package authcache

import (
	"context"
	"errors"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/cmd/internal/agent/unixuser"
	"github.com/musterhq/muster/internal/client/localnode"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/sdk"
)

// UnixToken returns the token for a caller on the agent's socket. If its user has no grant, it
// returns the refusal, which is a gRPC status. It requires Config.Local.
func (c *Callers) UnixToken(user *unixuser.User) (string, error) {
	local := c.cfg.Local
	if reason := local.Revocation(); reason != "" {
		return "", status.Error(codes.PermissionDenied, "muster: the agent's host has lost its access: "+reason)
	}
	if user.IsOverflow() {
		return "", status.Errorf(codes.PermissionDenied,
			"muster: %s on %s (%s) stands for every unmapped user, and can have no grant: "+
				"run the program as another user",
			user.Name(), local.Node, user)
	}

	rights, name := local.Rights(), user.Name()
	if rights.UnixUser(name) == nil {
		name = user.Retry()
		if c.tracker.lastError() == nil {
			rights = c.latest.read(local)
		}
		if rights.UnixUser(name) == nil {
			return "", &localnode.Refusal{User: name, Node: local.Node, Group: rights.Group}
		}
	}
	return c.keepLoggedIn(c.unixCaller(name)), nil
}

// rightsGap is the shortest time between two requests of latestRights.
const rightsGap = 20 * time.Millisecond

// latestRights reads the host's rights before a refusal, because the agent hears of a grant only after
// a moment, and a script uses it at once. Concurrent refusals share one request.
type latestRights struct {
	mu     sync.Mutex
	began  time.Time // of the last request
	rights enroll.Rights
	err    error
}

// read returns rights that are no older than the call, or else those that the agent knows.
func (l *latestRights) read(local *Local) enroll.Rights {
	called := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.began.Before(called) {
		<-time.After(time.Until(l.began.Add(rightsGap)))
		l.began = time.Now()
		l.rights, l.err = local.ReadRights()
	}

	if l.err != nil {
		return local.Rights()
	}
	return l.rights
}

// IsWithdrawn reports whether user is one of this host's Unix users, and may not write the key of an
// instance. The result may be unknown during an outage.
func (c *Callers) IsWithdrawn(ctx context.Context, user, key string) (withdrawn, known bool) {
	programs, _ := enroll.ParseLocalUser(user)
	if programs.UnixUser == "" || c.cfg.Local == nil {
		return false, true
	}
	grant := c.cfg.Local.Rights().UnixUser(programs.UnixUser)
	if grant == nil {
		return true, true
	}
	if own := (keyspace.Host{Services: grant.Services}); own.CheckKey([]byte(key)) == nil {
		return false, true
	}

	// Only the cluster knows whether one of the user's roles has the service.
	ctx, cancel := context.WithTimeout(ctx, 2*fallbackTimeout)
	defer cancel()
	err := c.Check(ctx, c.unixCaller(programs.UnixUser), Question{Key: key, Write: true})
	withdrawn = errors.Is(err, sdk.ErrPermissionDenied)
	return withdrawn, withdrawn || err == nil
}

// UnixUserOf returns the Unix user as which a context's caller acts, or "".
func UnixUserOf(ctx context.Context) string {
	if cl := CallerOf(ctx); cl != nil {
		programs, _ := enroll.ParseLocalUser(cl.localUser)
		return programs.UnixUser
	}
	return ""
}

func (c *Cache) programsOf(unixUser string) enroll.Local {
	return enroll.Local{Node: c.cfg.Local.Node, UnixUser: unixUser, Shared: c.cfg.Local.OnPort}
}

// unixCaller returns the caller that stands for a Unix user's programs.
func (c *Callers) unixCaller(name string) *Caller {
	if known, ok := c.unixUsers.Load(name); ok {
		return known.(*Caller)
	}

	programs := c.programsOf(name)
	cl := c.newCaller(&Caller{Token: c.cfg.Local.Token.For(programs), localUser: programs.User()})
	first, raced := c.unixUsers.LoadOrStore(name, cl)
	if !raced {
		c.RecheckDefault() // its first lookup may come during an outage
	}
	return first.(*Caller)
}

// localCallers returns the callers whose permissions are fetched before they ask: that of the local
// roles, and those of the Unix users that have a grant and have called this agent. A group's other
// users may never run here, and asking for all would multiply each change by the number of hosts.
func (c *Callers) localCallers() (callers []*Caller) {
	if c.cfg.Local == nil || c.cfg.Local.Revocation() != "" {
		return nil
	}
	if c.hasLocalRoles() {
		callers = append(callers, c.local)
	}

	for _, user := range c.cfg.Local.Rights().UnixUsers {
		_, called := c.unixUsers.Load(user.Name)
		if called || c.hasVerdicts(localCallerID(c.programsOf(user.Name).User())) {
			callers = append(callers, c.unixCaller(user.Name))
		}
	}
	return callers
}

func (c *Cache) hasVerdicts(id string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.callers.Contains(id)
}

// localTokens returns the tokens of localCallers.
func (c *Callers) localTokens() (tokens []string) {
	for _, cl := range c.localCallers() {
		tokens = append(tokens, c.keepLoggedIn(cl))
	}
	return tokens
}
