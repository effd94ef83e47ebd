package authcache

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"strings"

	"github.com/musterhq/muster/sdk"
)

// A caller's ID is the key under which its permissions are cached. The ID starts with one of these
// prefixes, depending on the kind of credential.
const (
	tokenID      = "token:"
	passwordID   = "password:"
	configuredID = "configured:"
	registrantID = "registrant:"
	localID      = "local:"
)

func configuredCallerID(name string) string { return fmt.Sprintf("%s%q", configuredID, name) }

func localCallerID(user string) string { return fmt.Sprintf("%s%q", localID, user) }

func kindOf(id string) string { return id[:strings.IndexByte(id, ':')+1] }

// knownID returns a caller's ID, or "" if its password has not been hashed yet.
func (c *Cache) knownID(caller *Caller) string {
	switch {
	case caller.localUser != "":
		return localCallerID(caller.localUser)
	case caller.Token != "":
		return fmt.Sprintf("%s%x", tokenID, sha256.Sum256([]byte(caller.Token)))
	case caller.Configured:
		return configuredCallerID(caller.Name)
	case caller.Registrant:
		return fmt.Sprintf("%s%q", registrantID, caller.Name)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return caller.id
}

// checkPassword checks a permission for a caller whose password has not been hashed yet. It queries
// the cluster first, so that no time is spent hashing a wrong password.
//
// If the cluster gives no decision and the cache may hold one, checkPassword returns the caller's
// ID for the cache lookup. Otherwise it returns "" and the result of the check.
func (c *Cache) checkPassword(ctx context.Context, caller *Caller, q Question, cluster reachability) (id string, err error) {
	queue, stored := c.hashQueue(caller.Name)
	err = ErrUnknown
	if cluster != unreachable {
		timeout := requestTimeout
		if stored {
			timeout = fallbackTimeout
		}
		err = c.fetchVerdict(ctx, timeout, "", caller, q)
	}
	if !stored || isVerdict(err) {
		return "", err
	}
	// Hash unverified passwords in a separate queue, so that password guessing cannot delay callers
	// whose password has been accepted.
	queue = "unproven " + queue
	if !errors.Is(err, sdk.ErrTooManyRequests) {
		return c.hashPassword(ctx, caller, queue)
	}
	// The cluster is throttling the user's logins, but a caller with the correct password can still
	// be authorized by a cached decision.
	ctx, cancel := context.WithTimeout(ctx, fallbackTimeout)
	defer cancel()
	id, _ = c.hashPassword(ctx, caller, queue) // if hashing fails, return only the cluster's error
	return id, err
}

// hashQueue returns the name of the queue in which the user's password waits to be hashed, and
// reports whether the cache may hold decisions for that user. All unknown users share one queue.
func (c *Cache) hashQueue(name string) (queue string, stored bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for id, r := range c.callers.All() {
		if kindOf(id) == passwordID && r.user == name {
			return name, true
		}
		stored = stored || kindOf(id) == passwordID && r.user == ""
	}
	return "", stored
}

// hashPassword computes and returns the ID of a caller that has a password.
func (c *Cache) hashPassword(ctx context.Context, caller *Caller, queue string) (string, error) {
	err := c.hasher.do(ctx, queue, func() error {
		if c.knownID(caller) != "" {
			return nil
		}
		key, err := passwordKey(caller.Name, caller.Password, c.salt)
		if err != nil {
			return err
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		caller.id = fmt.Sprintf("%s%x", passwordID, key)
		return nil
	})
	if err != nil {
		return "", err
	}
	return c.knownID(caller), nil
}
