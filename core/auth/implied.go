package auth

import (
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/keyspace"
)

// WithImplied returns a with the permissions that keyspace.Implied gives a user, including
// those for flags if the argument is set. Readable and Writable still list only the granted ranges.
// Enrolled hosts have no implied permissions.
func (a *Access) WithImplied(flags bool) *Access {
	switch {
	case a.implied == nil:
		return a
	case flags:
		return a.impliedWithFlags
	}
	return a.implied
}

// imply computes the results of WithImplied for the user who has the access a. It returns a.
func (a *Access) imply(user string) *Access {
	with := func(flags bool) *Access {
		reads, writes := keyspace.Implied(user, a.read, a.write, flags)
		all := interval.From(nil)
		return &Access{
			read:    interval.Union(append(reads, a.Readable(all)...)...),
			write:   interval.Union(append(writes, a.Writable(all)...)...),
			host:    a.host,
			granted: a,
		}
	}
	a.implied, a.impliedWithFlags = with(false), with(true)
	return a
}
