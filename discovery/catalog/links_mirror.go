package catalog

import (
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"time"

	"github.com/musterhq/muster/internal/base/lazyregexp"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/sdk"
)

// linksMirror turns the keys under /muster/far/ into one snapshot for each data centre. Only the
// feed's goroutine uses it.
type linksMirror struct {
	logger *slog.Logger
	// publish is called after each commit. It receives all links, and a Change whose fields Far and
	// Hosts list what has changed in any linked data centre.
	publish func(links []Link, changed Change)

	copies  map[string]*replica
	changed Change
	rev     int64 // of the last commit
}

// A replica holds the state of one linked data centre.
type replica struct {
	*mirror
	cursor *linkstate.Cursor // nil if not linked
	// The field stated is a copy of cursor.Heard. The field heard is the same time, but no later
	// than the local time at which the catalog first read it.
	stated, heard time.Time
}

func newLinksMirror(logger *slog.Logger, publish func([]Link, Change)) *linksMirror {
	return &linksMirror{logger: logger, publish: publish, copies: map[string]*replica{}}
}

// Begin implements cache.Mirror.
func (m *linksMirror) Begin(resync bool) {
	for _, c := range m.copies {
		c.Begin(resync)
		if resync {
			c.cursor = nil
		}
	}
}

// Apply implements cache.Mirror.
func (m *linksMirror) Apply(ev sdk.Event) {
	dc, original, ok := linkstate.Split(ev.KV.Key)
	if !ok || original == linkstate.NameKey {
		return
	}
	c := m.copies[dc]
	if c == nil {
		collect := func(ch Change) {
			m.changed.Far = append(m.changed.Far, ch.Services...)
			for _, h := range ch.Hosts {
				m.changed.Hosts = append(m.changed.Hosts, HostName{dc, h.Node})
			}
		}
		c = &replica{mirror: newMirror(newCatalog(Config{Logger: m.logger.With("dc", dc), OnChange: collect}))}
		c.dc = dc
		c.Begin(true)
		m.copies[dc] = c
	}
	switch {
	case ev.KV.Key != linkstate.CursorKey(dc):
		ev.KV.Key = original
		c.Apply(ev)
	case ev.Type == sdk.Delete:
		c.cursor = nil
	default:
		cursor, _ := linkstate.DecodeCursor(ev.KV.Value) // on error, cursor.Error is set
		c.setCursor(&cursor, time.Now())
	}
}

// setCursor stores a new cursor. If cursor.Heard is in the future, it records the current time
// instead. Otherwise a replicator whose clock is ahead would make the replica look up to date for
// too long.
func (c *replica) setCursor(cursor *linkstate.Cursor, now time.Time) {
	c.cursor = cursor
	if !cursor.Heard.Equal(c.stated) {
		c.stated, c.heard = cursor.Heard, cursor.Heard
		if c.heard.After(now) {
			c.heard = now
		}
	}
}

// Commit implements cache.Mirror.
func (m *linksMirror) Commit(rev int64) {
	m.rev = rev
	m.finish(func(c *replica) { c.Commit(rev) })
}

// Remember implements cache.Rememberer.
func (m *linksMirror) Remember(rev int64, at time.Time) {
	m.finish(func(c *replica) { c.Remember(rev, at) })
}

func (m *linksMirror) finish(commit func(*replica)) {
	var links []Link
	for _, dc := range slices.Sorted(maps.Keys(m.copies)) {
		c := m.copies[dc]
		commit(c)
		snap := c.c.Snapshot()
		if c.cursor != nil {
			links = append(links, Link{Name: dc, Heard: c.heard, SourceRev: c.cursor.Source.Revision, Error: c.cursor.Error, snap: snap, cursor: c.cursor})
		} else if services, _ := snap.Len(); services+snap.hosts.n+len(c.orphans)+len(c.overrides)+len(c.nodes)+len(c.suspects) == 0 {
			delete(m.copies, dc)
		}
	}
	m.publish(links, m.changed)
	m.changed = Change{}
}

var hostName = lazyregexp.New(`^([A-Za-z0-9_-]{1,63}\.)*[A-Za-z][A-Za-z0-9-]{0,62}\.?$`)

// useWAN makes the endpoints of a remote instance use the address in TaggedAddrs["wan"]. It does
// nothing unless that address is an IP address or a host name. If the address includes a port, it
// also replaces the port of the first endpoint.
func useWAN(in *registry.Instance) {
	addr, port := in.TaggedAddrs["wan"], uint64(0)
	if addr == "" || len(addr) > registry.MaxFQDN {
		return
	}
	if host, p, err := net.SplitHostPort(addr); err == nil {
		if port, err = strconv.ParseUint(p, 10, 16); err != nil {
			return
		}
		addr = host
	}
	if ip, err := netip.ParseAddr(addr); ip.IsUnspecified() || ip.Zone() != "" || err != nil && !hostName.MatchString(addr) {
		return
	}
	for k := range in.Endpoints {
		in.Endpoints[k].Addr = addr
		if k == 0 && port != 0 {
			in.Endpoints[k].Port = uint32(port)
		}
	}
}
