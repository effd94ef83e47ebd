package inspect

import (
	"cmp"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/base/parse"
	"github.com/musterhq/muster/internal/registry"
)

// MaxLimit is the maximum number of entries in one response.
const MaxLimit = 1000

// A query parses a request's parameters and records the first error.
type query struct {
	url.Values
	clientSkew *time.Duration // see the function clientSkew
	err        error
}

func parseQuery(raw string, known []string) *query {
	values, err := url.ParseQuery(raw)
	q := &query{Values: values}
	q.check("list", err)
	for name, given := range values {
		if !slices.Contains(known, name) {
			q.reject(name, "this route takes "+cmp.Or(strings.Join(known, ", "), "none"))
		} else if len(given) > 1 {
			q.reject(name, "give it once")
		}
	}
	return q
}

func (q *query) reject(name, problem string) {
	if q.err == nil {
		q.err = newError(http.StatusBadRequest, "parameter", "name", name, "problem", problem)
	}
}

func (q *query) check(name string, err error) {
	if err != nil {
		q.reject(name, err.Error())
	}
}

func (q *query) required(name string) string {
	if q.Get(name) == "" {
		q.reject(name, "it is missing")
	}
	return q.Get(name)
}

func (q *query) number(name string, fallback, least, most int64) int64 {
	if q.Get(name) == "" {
		return fallback
	}
	n, err := strconv.ParseInt(q.Get(name), 10, 64)
	if err != nil || n < least || n > most {
		q.reject(name, fmt.Sprintf("give a whole number from %d to %d", least, most))
	}
	return n
}

func (q *query) limit(fallback int64) int { return int(q.number("limit", fallback, 1, MaxLimit)) }

func (q *query) flag(name string) bool {
	on, err := parse.Bool(cmp.Or(q.Get(name), "false"))
	q.check(name, err)
	return on
}

// choice returns a parameter that must be one of choices. The first choice is the default.
func (q *query) choice(name string, choices ...string) string {
	chosen := cmp.Or(q.Get(name), choices[0])
	if !slices.Contains(choices, chosen) {
		q.reject(name, "give one of "+strings.Join(choices, ", "))
	}
	return chosen
}

func (q *query) lease(name string) int64 {
	id, err := strconv.ParseUint(cmp.Or(q.Get(name), "0"), 16, 64)
	if err != nil {
		q.reject(name, "give a lease's id in hexadecimal")
	}
	return int64(id)
}

func (q *query) service(name string) registry.Ref {
	ns, svc, err := registry.ParseService(q.required(name))
	q.check(name, err)
	return registry.Ref{NS: ns, Svc: svc}
}
