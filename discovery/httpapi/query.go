package httpapi

import (
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/base/parse"
	"github.com/musterhq/muster/internal/base/saturate"
)

// maxRepeated limits how often a query parameter may be repeated, because filtering compares each
// instance with each of the parameter's values.
const maxRepeated = 1000

// checkQuery rejects unknown and wrongly repeated parameters. Ignoring a misspelled filter would
// return too many instances.
func (r *route) checkQuery(q *http.Request) error {
	values, err := url.ParseQuery(q.URL.RawQuery)
	if err != nil {
		return httpx.Errorf(http.StatusBadRequest, "cannot parse the query: %v; use the form NAME=VALUE&NAME=VALUE, and escape %% signs as %%25", err)
	}
	for name, given := range values {
		i := slices.IndexFunc(r.query, func(p param) bool { return p.name == name })
		if i < 0 {
			return httpx.Errorf(http.StatusBadRequest, "parameter %q is unknown: %s", name, r.describeParams())
		}
		if len(given) > 1 && !r.query[i].many {
			return httpx.Errorf(http.StatusBadRequest, "parameter %q is given %d times: specify it only once", name, len(given))
		}
		if len(given) > maxRepeated {
			return httpx.Errorf(http.StatusBadRequest, "parameter %q is given %d times: at most %d are allowed", name, len(given), maxRepeated)
		}
	}
	return nil
}

func (r *route) describeParams() string {
	if len(r.query) == 0 {
		return fmt.Sprintf("%s %s accepts no parameters", r.method, r.path)
	}
	names := make([]string, 0, len(r.query))
	for _, p := range r.query {
		names = append(names, p.name)
	}
	return fmt.Sprintf("%s %s accepts %s", r.method, r.path, strings.Join(names, ", "))
}

// nonEmpty returns values without the empty strings.
func nonEmpty(values []string) []string {
	return slices.DeleteFunc(slices.Clone(values), func(v string) bool { return v == "" })
}

// lowerNonEmpty returns the non-empty values in lower case.
func lowerNonEmpty(values []string) []string {
	values = nonEmpty(values)
	for i, v := range values {
		values[i] = strings.ToLower(v)
	}
	return values
}

// parseSeconds parses a duration such as 30, 30s or 1d and rounds it up to whole seconds.
func parseSeconds(field, v string) (int64, error) {
	if n, err := strconv.ParseInt(v, 10, 64); err == nil {
		return n, nil
	}
	d, err := parse.Duration(v)
	if err != nil {
		return 0, httpx.Errorf(http.StatusBadRequest, "%s: %q is not a duration: use the form 30 or 30s", field, v)
	}
	return saturate.Seconds(d), nil
}
