package httpapi

import (
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/httpx"
)

// maxRepeated is how often a parameter may be given: each instance is held against each value.
const maxRepeated = 1000

// check refuses a query that has anything but the route's parameters: a filter that isn't known would choose nothing out.
func (r *route) check(q *http.Request) error {
	values, err := url.ParseQuery(q.URL.RawQuery)
	if err != nil {
		return httpx.Errorf(http.StatusBadRequest, "the query can't be read: %v: write it as NAME=VALUE&NAME=VALUE, with %% signs as %%25", err)
	}
	for name, given := range values {
		i := slices.IndexFunc(r.query, func(p param) bool { return p.name == name })
		if i < 0 {
			return httpx.Errorf(http.StatusBadRequest, "parameter %q is unknown: %s", name, r.takes())
		}
		if len(given) > 1 && !r.query[i].many {
			return httpx.Errorf(http.StatusBadRequest, "parameter %q is given %d times: give it once", name, len(given))
		}
		if len(given) > maxRepeated {
			return httpx.Errorf(http.StatusBadRequest, "parameter %q is given %d times: %d are allowed", name, len(given), maxRepeated)
		}
	}
	return nil
}

func (r *route) takes() string {
	if len(r.query) == 0 {
		return fmt.Sprintf("%s %s takes none", r.method, r.path)
	}
	names := make([]string, 0, len(r.query))
	for _, p := range r.query {
		names = append(names, p.name)
	}
	return fmt.Sprintf("%s %s takes %s", r.method, r.path, strings.Join(names, ", "))
}

// given leaves out values that are empty, which is as good as none.
func given(values []string) []string {
	return slices.DeleteFunc(slices.Clone(values), func(v string) bool { return v == "" })
}

// lowered are the names given, as they are stored.
func lowered(values []string) []string {
	values = given(values)
	for i, v := range values {
		values[i] = strings.ToLower(v)
	}
	return values
}

// seconds reads a duration as people write it, 30 or 30s, and rounds it up.
func seconds(field, v string) (int64, error) {
	if n, err := strconv.ParseInt(v, 10, 64); err == nil {
		return n, nil
	}
	d, err := time.ParseDuration(v)
	if err != nil {
		return 0, httpx.Errorf(http.StatusBadRequest, "%s: %q is no duration: write 30 or 30s", field, v)
	}
	if d%time.Second > 0 {
		d += time.Second
	}
	return int64(d / time.Second), nil
}
