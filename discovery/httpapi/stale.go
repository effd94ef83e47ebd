package httpapi

import (
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/httpx"
)

// freshness describes how stale the data behind a result is. The zero value means that the result
// is current.
type freshness struct {
	// age is the age of the oldest stale data in the result. Config.MaxStale limits it.
	age time.Duration
	// unheard is the age of a stale remote replica that added no instances to the result, but might
	// have added some if it were current.
	unheard time.Duration
}

// since returns the time elapsed since t, which is always at least 1 ns. If t is zero, it returns
// 0.
func since(t time.Time) time.Duration {
	if t.IsZero() {
		return 0
	}
	return max(time.Since(t), 1)
}

// with returns a freshness in which each age is the greater of the values in f and other.
func (f freshness) with(other freshness) freshness {
	return freshness{max(f.age, other.age), max(f.unheard, other.unheard)}
}

// seconds returns the age to report: 0 for a current result, otherwise at least 1.
func (f freshness) seconds() int64 {
	age := max(f.age, f.unheard)
	if age == 0 {
		return 0
	}
	return max(1, int64(age/time.Second))
}

// retained returns a freshness whose age is that of the oldest instances that the services have
// retained from before a restore.
func retained(services ...*catalog.ServiceView) (f freshness) {
	for _, v := range services {
		if v != nil {
			f.age = max(f.age, since(v.RetainedSince))
		}
	}
	return f
}

// allRetained returns the freshness of a result that depends on every service.
func allRetained(s *catalog.Snapshot) freshness { return retained(slices.Collect(s.Services(""))...) }

// sourceFreshness returns the freshness of the catalog. If dc is not empty, it also covers the
// replica of that data centre.
func (a *API) sourceFreshness(dc string) freshness {
	f := freshness{age: a.cfg.Source.Staleness()}
	if dc != "" {
		if l, _ := a.cfg.Source.Snapshot().Link(dc); l.Stale {
			f.age = max(f.age, since(l.Heard))
		}
	}
	return f
}

// checkAge returns an error if a result is too old to serve.
func (a *API) checkAge(f freshness) error {
	// If the catalog has no snapshot, the result has just been read from the store and is current.
	if a.cfg.MaxStale > 0 && f.age > a.cfg.MaxStale && a.cfg.Source.Snapshot() != nil {
		return httpx.Errorf(http.StatusServiceUnavailable, "the last known state is %v old, which exceeds the limit of %v: try another member or agent",
			f.age.Round(time.Second), a.cfg.MaxStale)
	}
	return nil
}

// setAge sets the Age header of a stale result from the data centre dc, or returns an error if the
// result is too old.
func (a *API) setAge(w http.ResponseWriter, dc string, f freshness) error {
	f = f.with(a.sourceFreshness(dc))
	if err := a.checkAge(f); err != nil {
		return err
	}
	if age := f.seconds(); age > 0 {
		w.Header().Set("Age", strconv.FormatInt(age, 10))
	}
	return nil
}
