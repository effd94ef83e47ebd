package catalog

import (
	"errors"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/registry"
)

func TestRouteReportsUnloadedAndStaleCopies(t *testing.T) {
	old, older := time.Unix(200, 0), time.Unix(100, 0)
	healthy, failed := webOf("p", registry.Service{}), webOf("c", registry.Service{})
	current := Link{Name: "eu", Heard: time.Now(), snap: failed}
	for name, c := range map[string]struct {
		own            string
		links          []Link // nil if the links are not loaded yet
		pending        bool
		stale, unheard time.Time
	}{
		"not loaded":            {own: "c", pending: true},
		"not loaded, unneeded":  {own: "pc"},
		"not linked":            {own: "c", links: []Link{}},
		"first copy incomplete": {own: "c", links: []Link{{Name: "ap", Stale: true}, current}, pending: true},
		"another copy serves":   {own: "c", links: []Link{{Name: "ap", Stale: true}, {Name: "eu", Heard: old, snap: healthy}}},
		"none healthy anywhere": {own: "c", links: []Link{current}},
		"stale copy serves":     {own: "c", links: []Link{{Name: "eu", Heard: old, Stale: true, snap: healthy}}, stale: old},
		"stale copy unneeded":   {own: "p", links: []Link{{Name: "eu", Heard: old, Stale: true, snap: healthy}}},
		"stale and expired": {own: "c", unheard: older, links: []Link{
			{Name: "ap", Heard: older, Stale: true, Expired: true, snap: healthy}, {Name: "eu", Heard: old, Stale: true, snap: failed},
		}},
	} {
		var copies *Snapshot
		if c.links != nil {
			copies = &Snapshot{links: &linkSet{c.links}}
		}
		s := webOf(c.own, registry.Service{Failover: []string{"eu", "ap", "us"}}).WithLinksOf("us", copies)
		r := s.Route("", "web", func(*InstanceView) bool { return true })
		if errors.Is(r.Err, ErrNoCopy) != c.pending || !r.StaleSince.Equal(c.stale) || !r.UnheardSince.Equal(c.unheard) {
			t.Errorf("%s: got %+v", name, r)
		}
	}
}
