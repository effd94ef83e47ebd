package auth

import (
	"github.com/musterhq/muster/internal/consulkeys"
	"github.com/musterhq/muster/internal/interval"
)

// WithImplied returns a with the permissions that package consulkeys implies for a user. Readable
// and Writable still list only the granted ranges. Enrolled hosts have no implied permissions.
func (a *Access) WithImplied() *Access {
	if a.implied == nil {
		return a
	}
	return a.implied
}

// imply computes the result of WithImplied for the user who has the access a. It returns a.
func (a *Access) imply(user string) *Access {
	reads, writes := consulkeys.Implied(user, a.read, a.write)
	all := interval.From(nil)
	a.implied = &Access{
		read:    interval.Union(append(reads, a.Readable(all)...)...),
		write:   interval.Union(append(writes, a.Writable(all)...)...),
		granted: a,
	}
	return a
}
