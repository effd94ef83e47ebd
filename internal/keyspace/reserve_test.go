package keyspace

import "testing"

func TestOnlyTheCursorsAndLocksOfLinksUseTheReserve(t *testing.T) {
	for key, want := range map[string]struct {
		class         Class
		overwriteOnly bool
	}{
		"/muster/far/eu/cursor":                     {ClassStatus, true},
		"/muster/link/eu/keys/%2Feu%2F/cursor":      {ClassStatus, true},
		"/muster/link/eu/registry/lock/1f":          {ClassStatus, false},
		"/muster/link/eu/keys/%2Feu%2F/lock/1f":     {ClassStatus, false},
		"/muster/link/eu/registry/accept":           {},
		"/muster/far/eu/v1/inst/default/web/cursor": {},
		"/muster/far/eu/v1/inst/default/lock/1":     {},
	} {
		if class, overwriteOnly := ClassOfKey([]byte(key)); class != want.class || overwriteOnly != want.overwriteOnly {
			t.Errorf("%s: got %v, %v; want %v", key, class, overwriteOnly, want)
		}
	}
}
