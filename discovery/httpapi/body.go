package httpapi

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"reflect"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/base/httpx"
)

// decodeBody decodes the JSON body into v and returns the raw body, with durations converted to
// seconds. It rejects unknown fields, which are usually typos. The fields named in durations may be
// written as 30 or "30s".
func decodeBody(q *http.Request, v any, durations ...string) ([]byte, error) {
	raw, err := httpx.ReadBody(q.Body)
	switch {
	case err != nil:
		return nil, err
	case len(bytes.TrimSpace(raw)) == 0:
		return nil, httpx.Errorf(http.StatusBadRequest, "the body is empty: send JSON; GET /v1/openapi.json describes the body")
	}
	if raw, err = durationsToSeconds(raw, durations); err != nil {
		return nil, err
	}
	err = httpx.DecodeJSON(raw, v)
	var mistyped *json.UnmarshalTypeError
	switch {
	case errors.As(err, &mistyped) && mistyped.Field != "":
		// Remove the name of the embedded struct About, which does not appear in the JSON.
		field := strings.TrimPrefix(mistyped.Field, "About.")
		return nil, httpx.Errorf(http.StatusBadRequest, "%s: want %s, got a %s: GET /v1/openapi.json describes the body", field, describeType(mistyped.Type), mistyped.Value)
	case errors.As(err, &mistyped):
		return nil, httpx.Errorf(http.StatusBadRequest, "the body is a JSON %s: want an object; GET /v1/openapi.json describes the body", mistyped.Value)
	case err != nil:
		return nil, fmt.Errorf("%w: GET /v1/openapi.json describes the body", err)
	}
	return raw, nil
}

// describeType describes the JSON form of t for an error message.
func describeType(t reflect.Type) string {
	switch t.Kind() {
	case reflect.String:
		return "a string"
	case reflect.Bool:
		return "true or false"
	case reflect.Slice:
		return "a list in []"
	case reflect.Map, reflect.Struct:
		return "an object in {}"
	case reflect.Uint32:
		return "a non-negative whole number"
	}
	return "a whole number"
}

// durationsToSeconds replaces duration strings in the named fields with numbers. If the body is not
// a JSON object, it is returned unchanged.
func durationsToSeconds(raw []byte, durations []string) ([]byte, error) {
	var fields map[string]json.RawMessage
	if len(durations) == 0 || json.Unmarshal(raw, &fields) != nil {
		return raw, nil
	}
	changed := false
	for name, value := range fields {
		var text string
		if !slices.ContainsFunc(durations, func(d string) bool { return strings.EqualFold(d, name) }) || value[0] != '"' || json.Unmarshal(value, &text) != nil {
			continue
		}
		n, err := parseSeconds(name, text)
		if err != nil {
			return nil, err
		}
		fields[name], _ = json.Marshal(n) //nolint:errchkjson // a number always marshals
		changed = true
	}
	if !changed {
		return raw, nil
	}
	return json.Marshal(fields)
}
