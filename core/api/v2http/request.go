package v2http

import (
	"fmt"
	"math"
	"net/http"
	"net/url"
	"strconv"
	"strings"
)

// A request holds the parsed path and parameters of a /v2/keys request, but not its method.
type request struct {
	path                                          string
	value                                         string
	dir, recursive, quorum, wait, stream, noValue bool
	refresh                                       bool
	ttl                                           *uint64 // nil if not given
	prevExist                                     *bool   // nil if not given
	prevValue                                     string  // empty if not given
	prevIndex, waitIndex                          uint64  // 0 if not given
}

// parse reads a request's query and form. The form takes precedence. "sorted" is validated but has
// no effect, because listings are always sorted.
func parse(q *http.Request, p string) (*request, error) {
	if err := q.ParseForm(); err != nil {
		return nil, newError(codeInvalidForm, err.Error(), 0)
	}
	f := form{Values: q.Form}
	r := &request{path: clean(p), value: f.Get("value"), prevValue: f.Get("prevValue")}
	if tooDeep(r.path) {
		f.fail(codeInvalidField, fmt.Sprintf("a key path may have at most %d segments, but this path has %d", maxDepth, strings.Count(r.path, "/")))
	}
	r.prevIndex = f.number("prevIndex", codeIndexNotNumber)
	// Cap the index, because revisions are signed integers.
	r.waitIndex = min(f.number("waitIndex", codeIndexNotNumber), math.MaxInt64)
	r.recursive = f.flag("recursive", `"recursive"`)
	f.flag("sorted", `"sorted"`)
	r.wait = f.flag("wait", `"wait"`)
	r.dir = f.flag("dir", `"dir"`)
	r.quorum = f.flag("quorum", `"quorum"`)
	r.stream = f.flag("stream", `"stream"`)
	if r.wait && q.Method != http.MethodGet {
		f.fail(codeInvalidField, `"wait" can only be used with GET requests`)
	}
	if f.Has("prevValue") && r.prevValue == "" {
		f.fail(codePrevValue, `"prevValue" cannot be empty`)
	}
	r.noValue = f.flag("noValueOnSuccess", `"noValueOnSuccess"`)
	if f.Get("ttl") != "" {
		r.ttl = new(f.number("ttl", codeTTLNotNumber))
	}
	if f.Has("prevExist") {
		r.prevExist = new(f.flag("prevExist", "prevExist"))
	}
	r.refresh = f.flag("refresh", "refresh")
	if r.refresh && r.value != "" {
		f.fail(codeRefreshValue, "A value was provided on a refresh")
	}
	if r.refresh && r.ttl == nil {
		f.fail(codeRefreshTTL, "No TTL value set")
	}
	if f.failed != nil {
		return nil, f.failed
	}
	return r, nil
}

// form parses typed fields and records the first error.
type form struct {
	url.Values
	failed error
}

func (f *form) fail(code int, cause string) {
	if f.failed == nil {
		f.failed = newError(code, cause, 0)
	}
}

func (f *form) flag(name, called string) bool {
	if !f.Has(name) {
		return false
	}
	v, err := strconv.ParseBool(f.Get(name))
	if err != nil {
		f.fail(codeInvalidField, "invalid value for "+called)
	}
	return v
}

func (f *form) number(name string, code int) uint64 {
	if !f.Has(name) {
		return 0
	}
	v, err := strconv.ParseUint(f.Get(name), 10, 64)
	if err != nil {
		f.fail(code, fmt.Sprintf("invalid value for %q", name))
	}
	return v
}
