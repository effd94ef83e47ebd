package httpx

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"strings"
)

// WriteJSON writes a response with v as its body.
func WriteJSON(w http.ResponseWriter, status int, v any) {
	body, err := json.Marshal(v)
	if err != nil {
		status, body = http.StatusInternalServerError, []byte(`{"error":"cannot encode the response as JSON"}`)
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_, _ = w.Write(append(body, '\n')) // fails only if the client has disconnected
}

// ReadBody reads a request body, which the caller or the router must have limited with
// [http.MaxBytesReader]. Its errors have status 413 or 400.
func ReadBody(body io.Reader) ([]byte, error) {
	data, err := io.ReadAll(body)
	if tooLong, ok := errors.AsType[*http.MaxBytesError](err); ok {
		return nil, Errorf(http.StatusRequestEntityTooLarge, "the body is too long: send at most %d bytes", tooLong.Limit)
	}
	if err != nil {
		return nil, Errorf(http.StatusBadRequest, "cannot read the request body: %w", err)
	}
	return data, nil
}

// DecodeJSON decodes data, which must be one JSON value without unknown fields, into v. Its errors
// have status 400, and wrap a [*json.UnmarshalTypeError] if a value has the wrong type.
func DecodeJSON(data []byte, v any) error {
	d := json.NewDecoder(bytes.NewReader(data))
	d.DisallowUnknownFields()
	err := d.Decode(v)
	if err == nil && len(bytes.TrimSpace(data[d.InputOffset():])) > 0 {
		err = errors.New("unexpected data after the JSON value")
	}
	if _, mistyped := errors.AsType[*json.UnmarshalTypeError](err); mistyped {
		return &Error{http.StatusBadRequest, err}
	}
	if err != nil {
		return Errorf(http.StatusBadRequest, "cannot parse the request body: %s", strings.TrimPrefix(err.Error(), "json: "))
	}
	return nil
}
