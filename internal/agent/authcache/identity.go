package authcache

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"strings"

	"github.com/musterhq/muster/sdk"
)

// The id under which a caller's verdicts are stored begins with its kind.
const (
	tokenID      = "token:"
	passwordID   = "password:"
	configuredID = "configured:"
	registrantID = "registrant:"
)

func configuredCallerID(name string) string { return fmt.Sprintf("%s%q", configuredID, name) }

func kindOf(id string) string { return id[:strings.IndexByte(id, ':')+1] }

// knownID returns a caller's id, or "" if its password has not been hashed yet.
func (c *Cache) knownID(who *Caller) string {
	switch {
	case who.Token != "":
		return fmt.Sprintf("%s%x", tokenID, sha256.Sum256([]byte(who.Token)))
	case who.Configured:
		return configuredCallerID(who.Name)
	case who.Registrant:
		return fmt.Sprintf("%s%q", registrantID, who.Name)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return who.id
}

// checkPassword handles a password that has not been hashed. It asks the cluster first, so that a
// wrong password costs no hash. It returns the caller's id if stored verdicts have to decide, and
// otherwise the result of the check.
func (c *Cache) checkPassword(ctx context.Context, who *Caller, q Question, cluster contact) (id string, err error) {
	lane, stored := c.passwordLane(who.Name)
	if err = ErrUnknown; cluster != lost {
		timeout := askTimeout
		if stored {
			timeout = patience
		}
		err = c.ask(ctx, timeout, "", who, q)
	}
	if !stored || decided(err) {
		return "", err
	}
	// Unproven passwords take their own turns, so that guesses do not delay an accepted one.
	lane = "unproven " + lane
	if !errors.Is(err, sdk.ErrTooManyRequests) {
		return c.hashPassword(ctx, who, lane)
	}
	// A stored verdict lets the right password in while the cluster throttles its user.
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	id, _ = c.hashPassword(ctx, who, lane) // without an id, the cluster's answer stands
	return id, err
}

// passwordLane reports whether a password of the named user may have stored verdicts, and returns the
// user in whose turn it is hashed. All names that are not known share one turn.
func (c *Cache) passwordLane(name string) (lane string, stored bool) {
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

// hashPassword returns the id of a caller with a password.
func (c *Cache) hashPassword(ctx context.Context, who *Caller, lane string) (string, error) {
	err := c.hasher.Do(ctx, lane, func() error {
		if c.knownID(who) != "" {
			return nil
		}
		key, err := passwordKey(who.Name, who.Password, c.salt)
		if err != nil {
			return err
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		who.id = fmt.Sprintf("%s%x", passwordID, key)
		return nil
	})
	if err != nil {
		return "", err
	}
	return c.knownID(who), nil
}
