package v2http

import (
	"fmt"
	"math"
	"net/http"
	"net/url"
	"strconv"
	"strings"
)

// request is what a client asks of a path, with the method's meaning left to the caller.
type request struct {
	path                                          string
	value                                         string
	dir, recursive, quorum, wait, stream, noValue bool
	refresh                                       bool
	ttl                                           *uint64 // nil: none
	prevExist                                     *bool   // nil: it doesn't matter
	prevValue                                     string  // empty: it doesn't matter
	prevIndex, waitIndex                          uint64  // 0: it doesn't matter
}

// parse reads a request's query and form; of a field that stands in both, the form's counts.
// "sorted" is checked and otherwise needless: listings are always in order.
func parse(q *http.Request, p string) (*request, error) {
	if err := q.ParseForm(); err != nil {
		return nil, refusal(codeInvalidForm, err.Error(), 0)
	}
	f := form{Values: q.Form}
	r := &request{path: clean(p), value: f.Get("value"), prevValue: f.Get("prevValue")}
	if tooDeep(r.path) {
		f.fail(codeInvalidField, fmt.Sprintf("a path has at most %d parts, and this one has %d", maxDepth, strings.Count(r.path, "/")))
	}
	r.prevIndex = f.number("prevIndex", codeIndexNotNumber)
	r.waitIndex = min(f.number("waitIndex", codeIndexNotNumber), math.MaxInt64) // revisions are signed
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
		ttl := f.number("ttl", codeTTLNotNumber)
		r.ttl = &ttl
	}
	if f.Has("prevExist") {
		exist := f.flag("prevExist", "prevExist")
		r.prevExist = &exist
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

// form reads typed fields and keeps the first thing that was wrong.
type form struct {
	url.Values
	failed error
}

func (f *form) fail(code int, cause string) {
	if f.failed == nil {
		f.failed = refusal(code, cause, 0)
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
