package auth

import (
	"cmp"

	"github.com/musterhq/muster/internal/base/interval"
)

// Readable returns the parts of a range that the user was granted permission to read, in order.
func (a *Access) Readable(r interval.Range) []interval.Range {
	return a.within(cmp.Or(a.granted, a).read, r)
}

// Writable returns the parts of a range that the user was granted permission to write, in order.
func (a *Access) Writable(r interval.Range) []interval.Range {
	return a.within(cmp.Or(a.granted, a).write, r)
}

func (a *Access) within(allowed interval.Set, r interval.Range) []interval.Range {
	if a.all {
		return []interval.Range{r}
	}
	return allowed.Within(r)
}
