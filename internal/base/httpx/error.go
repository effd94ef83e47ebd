// Package httpx holds the parts that Muster's HTTP APIs share: errors, JSON bodies, server-sent
// events, credentials, browser guards and route declarations.
//
// It does not import the SDK, so that the core can use it. The subpackage httpstatus maps the
// SDK's errors to statuses.
package httpx

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
)

// Error is an error with the HTTP status that reports it.
type Error struct {
	Status int
	Err    error
}

// Errorf returns an [*Error] with the given status and a message formatted by [fmt.Errorf].
func Errorf(status int, format string, args ...any) error {
	return &Error{status, fmt.Errorf(format, args...)}
}

func (e *Error) Error() string { return e.Err.Error() }

func (e *Error) Unwrap() error { return e.Err }

// ErrorBody is the JSON body of an error response.
type ErrorBody struct {
	Error string `json:"error"`
}

// WriteError writes an error response with an [ErrorBody], unless [DeferStream] answers the request
// with an empty event stream.
func WriteError(w http.ResponseWriter, r *http.Request, status int, text string) {
	if !DeferStream(w, r, status, text) {
		WriteJSON(w, status, ErrorBody{text})
	}
}

// A Handler is a handler whose clients expect an [ErrorBody], even if the router rejects the
// request before the handler runs.
type Handler struct{ http.HandlerFunc }

// Refuse writes the error response for a request that the router has rejected.
func (Handler) Refuse(w http.ResponseWriter, r *http.Request, status int, err error) {
	WriteError(w, r, status, err.Error())
}

// CheckMethod handles a request that no route has matched. If mux serves the path for other
// methods, it sets the Allow header and returns an error with status 405. Otherwise it returns nil.
func CheckMethod(w http.ResponseWriter, r *http.Request, mux *http.ServeMux) error {
	methods := []string{http.MethodDelete, http.MethodGet, http.MethodPost, http.MethodPut}
	allowed := slices.DeleteFunc(methods, func(method string) bool {
		_, pattern := mux.Handler(&http.Request{Method: method, URL: r.URL, Host: r.Host})
		return !strings.HasPrefix(pattern, method+" ")
	})
	if len(allowed) == 0 {
		return nil
	}
	w.Header().Set("Allow", strings.Join(allowed, ", "))
	return Errorf(http.StatusMethodNotAllowed, "%s doesn't take %s: use %s", r.URL.Path, r.Method, strings.Join(allowed, " or "))
}
