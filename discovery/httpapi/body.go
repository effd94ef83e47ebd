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

	"github.com/musterhq/muster/internal/httpx"
)

// body reads a request's JSON and returns it as it came. An unknown field is a mistake that nobody would find otherwise. The fields
// that are durations may be written as 30 or "30s".
func body(q *http.Request, v any, durations ...string) ([]byte, error) {
	raw, err := httpx.ReadBody(q.Body)
	switch {
	case err != nil:
		return nil, err
	case len(bytes.TrimSpace(raw)) == 0:
		return nil, httpx.Errorf(http.StatusBadRequest, "the body is empty: send JSON, as GET /v1/openapi.json describes it")
	}
	if raw, err = inSeconds(raw, durations); err != nil {
		return nil, err
	}
	err = httpx.DecodeJSON(raw, v)
	var mistyped *json.UnmarshalTypeError
	switch {
	case errors.As(err, &mistyped) && mistyped.Field != "":
		field := strings.TrimPrefix(mistyped.Field, "About.") // embedded: JSON has no such name
		return nil, httpx.Errorf(http.StatusBadRequest, "%s: want %s, got a %s: GET /v1/openapi.json describes the body", field, inWords(mistyped.Type), mistyped.Value)
	case errors.As(err, &mistyped):
		return nil, httpx.Errorf(http.StatusBadRequest, "the body is a JSON %s: want an object, as GET /v1/openapi.json describes it", mistyped.Value)
	case err != nil:
		return nil, fmt.Errorf("%w: GET /v1/openapi.json describes it", err)
	}
	return raw, nil
}

// inWords is a type as its JSON is called.
func inWords(t reflect.Type) string {
	switch t.Kind() {
	case reflect.String:
		return "a text in quotes"
	case reflect.Bool:
		return "true or false"
	case reflect.Slice:
		return "a list in []"
	case reflect.Map, reflect.Struct:
		return "an object in {}"
	case reflect.Uint32:
		return "a whole number from 0 on"
	}
	return "a whole number"
}

// inSeconds replaces durations that are texts by numbers. A body that isn't an object is left to who reads it.
func inSeconds(raw []byte, durations []string) ([]byte, error) {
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
		n, err := seconds(name, text)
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
