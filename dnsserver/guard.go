package dnsserver

import (
	"encoding/binary"
	"fmt"
	"hash/maphash"
	"math/rand/v2"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/dchest/siphash"
)

// guard is what all loops know of clients: who belongs here, who has proved his address,
// and who has had enough.
type guard struct {
	networks []netip.Prefix
	cookies  cookies
	limiter  limiter
	started  time.Time // of the server
}

func newGuard(cfg *Config, rnd *rand.Rand) *guard {
	return &guard{networks: cfg.Networks, cookies: cookies{rnd.Uint64(), rnd.Uint64()}, limiter: newLimiter(cfg.RateLimit), started: time.Now()}
}

// ownNetworks are loopback, link-local and private addresses, and those that providers, Tailscale and some of Kubernetes'
// networks give to hosts behind them (RFC 6598).
var ownNetworks = []netip.Prefix{
	netip.MustParsePrefix("127.0.0.0/8"), netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("172.16.0.0/12"),
	netip.MustParsePrefix("192.168.0.0/16"), netip.MustParsePrefix("169.254.0.0/16"), netip.MustParsePrefix("100.64.0.0/10"),
	netip.MustParsePrefix("::1/128"), netip.MustParsePrefix("fc00::/7"), netip.MustParsePrefix("fe80::/10"),
}

func (g *guard) own(from netip.Addr) bool {
	for _, n := range g.networks {
		if n.Contains(from) {
			return true
		}
	}
	return false
}

// checkNetwork refuses what is no one's own: a resolver that is open to the world is a weapon.
func checkNetwork(n netip.Prefix) error {
	least := 8
	if n.Addr().Is6() {
		least = 16
	}
	private := false
	for _, p := range ownNetworks {
		private = private || p.Contains(n.Addr()) && p.Bits() <= n.Bits()
	}
	if !n.IsValid() || n.Bits() < least && !private {
		return fmt.Errorf("%w: %s isn't a network of your own: name those whose hosts may have any name looked up here", ErrConfig, n)
	}
	return nil
}

const (
	clientCookie = 8
	serverCookie = 16
	maxCookie    = clientCookie + 32
	// A cookie is good for an hour and replaced after half of it (RFC 9018 section 4.3).
	cookieLife  = time.Hour
	cookieRenew = cookieLife / 2
	cookieSkew  = 5 * time.Minute
)

// cookies makes and knows the server's cookies (RFC 7873, RFC 9018): who shows one gets mail at the address that it says it has.
type cookies struct{ k0, k1 uint64 }

// takeCookie reports whether data is a cookie option's.
func (q *query) takeCookie(data []byte) bool {
	if n := len(data); n != clientCookie && (n < 2*clientCookie || n > maxCookie) {
		return false
	}
	q.cookie = data
	return true
}

// renew sets the reply's cookie and reports whether the query's was one of ours for this client.
func (c *cookies) renew(q *query, from netip.Addr, now time.Time) bool {
	copy(q.answer[:], q.cookie[:clientCookie])
	if len(q.cookie) == len(q.answer) && q.cookie[clientCookie] == 1 {
		copy(q.answer[:], q.cookie)
		c.sign(&q.answer, from)
		if age := int32(uint32(now.Unix()) - binary.BigEndian.Uint32(q.answer[12:])); q.answer == [24]byte(q.cookie) &&
			age < int32(cookieLife/time.Second) && age > -int32(cookieSkew/time.Second) {
			if age > int32(cookieRenew/time.Second) {
				c.fresh(q, from, now)
			}
			return true
		}
	}
	c.fresh(q, from, now)
	return false
}

func (c *cookies) fresh(q *query, from netip.Addr, now time.Time) {
	binary.BigEndian.PutUint32(q.answer[8:], 1<<24) // version 1 and three reserved bytes
	binary.BigEndian.PutUint32(q.answer[12:], uint32(now.Unix()))
	c.sign(&q.answer, from)
}

// sign writes the hash that ends a cookie.
func (c *cookies) sign(cookie *[24]byte, from netip.Addr) {
	var buf [32]byte
	n := copy(buf[:], cookie[:16])
	if from.Is4() {
		ip := from.As4()
		n += copy(buf[n:], ip[:])
	} else {
		ip := from.As16()
		n += copy(buf[n:], ip[:])
	}
	binary.LittleEndian.PutUint64(cookie[16:], siphash.Hash(c.k0, c.k1, buf[:n]))
}

// limiterSize is the number of a limiter's counters, half a megabyte. Networks that share one share its rate, too.
const limiterSize = 1 << 16

// limiter bounds the replies to each /24 or /56 (a forged sender would have us send them to somebody else): a second's worth at
// once, then one an interval. Each counter is the time at which its network will have used up what it was given (GCRA).
type limiter struct {
	interval time.Duration // 0: no limit
	seed     maphash.Seed
	counters []atomic.Int64
}

func newLimiter(rate int) limiter {
	if rate <= 0 {
		return limiter{}
	}
	return limiter{interval: time.Second / time.Duration(rate), seed: maphash.MakeSeed(), counters: make([]atomic.Int64, limiterSize)}
}

// over counts a reply to from, or reports that there is to be none.
func (l *limiter) over(from netip.Addr, now time.Time) bool {
	if l.interval == 0 {
		return false
	}
	bits := 56
	if from.Is4() {
		bits = 24
	}
	network, err := from.Prefix(bits)
	if err != nil {
		return true // no client has such an address
	}
	c := &l.counters[maphash.Comparable(l.seed, network)%limiterSize]
	for {
		old := c.Load()
		until := max(old, now.UnixNano())
		if until-now.UnixNano() > int64(time.Second) {
			return true
		}
		if c.CompareAndSwap(old, until+int64(l.interval)) {
			return false
		}
	}
}
