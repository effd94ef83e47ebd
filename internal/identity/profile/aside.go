package profile

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/identity/enroll/exchange"
)

const asideInfix = ".old-"

// AsideDir returns where to move the profile in dir when a new cluster's profile replaces it.
func AsideDir(dir string, now time.Time) string {
	return dir + asideInfix + now.UTC().Format("20060102T150405.000Z")
}

// Predecessors returns the usable profiles that were moved aside from p's directory, newest first.
func (p *Profile) Predecessors() (all []*Profile) {
	parent, name := filepath.Split(p.dir)
	entries, _ := os.ReadDir(parent) // none on failure
	for _, e := range slices.Backward(entries) {
		if !strings.HasPrefix(e.Name(), name+asideInfix) {
			continue
		}
		if old, err := OpenClient(filepath.Join(parent, e.Name())); err == nil {
			all = append(all, old)
		}
	}
	return all
}

// Verifies reports whether chain is a member's, and descends from one of the profile's CAs.
func (p *Profile) Verifies(chain exchange.Chain) bool {
	return chain.DescendsFrom(p.current().pins()...)
}
