package auth

import "github.com/musterhq/muster/internal/interval"

// Readable returns the parts of a range that ReadRange allows, in order.
func (a *Access) Readable(r interval.Range) []interval.Range { return a.within(a.read, r) }

// Writable returns the parts of a range that Write allows, in order.
func (a *Access) Writable(r interval.Range) []interval.Range { return a.within(a.write, r) }

func (a *Access) within(allowed interval.Set, r interval.Range) []interval.Range {
	if a.all {
		return []interval.Range{r}
	}
	return allowed.Within(r)
}
