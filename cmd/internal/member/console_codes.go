package member

import (
	"crypto/rand"
	"crypto/sha256"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/core/authn"
)

const (
	codeLifetime = 2 * time.Minute
	// maxCodesPerUser keeps one user from using up maxCodes.
	maxCodesPerUser = 8
	maxCodes        = 1024
)

// loginCodes holds the unused codes of the console's login URLs. They exist only in this member's
// memory, so they need no quorum. The zero value is ready to use.
type loginCodes struct {
	mark string // begins each code

	mu     sync.Mutex
	unused []loginCode // oldest first
}

type loginCode struct {
	digest  [sha256.Size]byte // comparing digests takes a time that reveals nothing about a code
	pass    *authn.Pass
	expires time.Time
}

// create returns a new code for p, or false if there are too many. If the user has too many, it
// discards the user's oldest.
func (c *loginCodes) create(p *authn.Pass, now time.Time) (code string, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.expire(now)
	var own []int
	for i, other := range c.unused {
		if other.pass.User() == p.User() {
			own = append(own, i)
		}
	}
	if len(own) >= maxCodesPerUser {
		c.unused = slices.Delete(c.unused, own[0], own[0]+1)
	}
	if len(c.unused) >= maxCodes {
		return "", false
	}
	code = c.mark + rand.Text()[len(c.mark):]
	c.unused = append(c.unused, loginCode{sha256.Sum256([]byte(code)), p, now.Add(codeLifetime)})
	return code, true
}

// take spends a code and returns its pass. It returns nil if the code is unknown or has expired.
func (c *loginCodes) take(code string, now time.Time) *authn.Pass {
	digest := sha256.Sum256([]byte(code))
	c.mu.Lock()
	defer c.mu.Unlock()
	c.expire(now)
	i := slices.IndexFunc(c.unused, func(other loginCode) bool { return other.digest == digest })
	if i < 0 {
		return nil
	}
	p := c.unused[i].pass
	c.unused = slices.Delete(c.unused, i, i+1)
	return p
}

func (c *loginCodes) expire(now time.Time) {
	c.unused = slices.DeleteFunc(c.unused, func(code loginCode) bool { return !now.Before(code.expires) })
}
