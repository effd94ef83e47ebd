package folderapi

import (
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/base/moment"
	"github.com/musterhq/muster/internal/base/parse"
)

// A request holds the parameters and the body of one request.
type request struct {
	prefix      string
	to          moment.Moment
	until       int64 // the last revision to undo; 0 is all
	rev         int64 // the revision of the current state; 0 is the newest
	prune, move bool
	file        []byte

	releases []func() // of the memory that the request has charged to the budget
}

func parseRequest(rawQuery, required, optional string) (*request, error) {
	values, err := url.ParseQuery(rawQuery)
	if err != nil {
		return nil, badParameter("list", err.Error())
	}
	for name := range strings.FieldsSeq(required) {
		if values.Get(name) == "" {
			return nil, badParameter(name, "it is missing")
		}
	}
	r, known := new(request), strings.Fields(required+" "+optional)
	for _, name := range slices.Sorted(maps.Keys(values)) {
		switch {
		case !slices.Contains(known, name):
			return nil, badParameter(name, "this route takes "+strings.Join(known, ", "))
		case len(values[name]) > 1:
			return nil, badParameter(name, "give it once")
		}
		if err := r.set(name, values.Get(name)); err != nil {
			return nil, badParameter(name, err.Error())
		}
	}
	return r, nil
}

func (r *request) set(name, value string) (err error) {
	switch name {
	case "prefix":
		r.prefix = value
		if !strings.HasSuffix(value, "/") {
			return errors.New("give a folder, which ends in a slash")
		}
	case "to":
		r.to, err = moment.Parse(value, time.Now().UTC())
	case "rev":
		r.rev, err = parseRevision(value)
	case "until":
		r.until, err = parseRevision(value)
	case "prune":
		r.prune, err = parse.Bool(value)
	case "move":
		r.move, err = parse.Bool(value)
	}
	return err
}

func parseRevision(value string) (int64, error) {
	rev, err := strconv.ParseInt(value, 10, 64)
	if err != nil || rev < 1 {
		return 0, fmt.Errorf("%.30q is not a revision", value)
	}
	return rev, nil
}

// readFile reads an uploaded file. It refuses a declared length over the limit without reading.
func readFile(q *http.Request) ([]byte, error) {
	if q.ContentLength > maxFileBytes {
		return nil, fileTooLarge()
	}
	data, err := httpx.ReadBody(q.Body)
	if e, ok := errors.AsType[*httpx.Error](err); ok && e.Status == http.StatusRequestEntityTooLarge {
		return nil, fileTooLarge()
	}
	return data, err
}
