package v2http

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Error is a v2 error response. Its codes, messages and HTTP statuses match etcd's.
type Error struct {
	Code    int    `json:"errorCode"`
	Message string `json:"message"`
	Cause   string `json:"cause,omitempty"`
	Index   int64  `json:"index"`
}

func (e *Error) Error() string { return e.Message + " (" + e.Cause + ")" }

const (
	codeNotFound       = 100
	codeCompareFailed  = 101
	codeNotFile        = 102
	codeNotDir         = 104
	codeExists         = 105
	codeRootReadOnly   = 107
	codeDirNotEmpty    = 108
	codeUnauthorized   = 110
	codeQuota          = 111 // a Muster extension
	codePrevValue      = 201
	codeTTLNotNumber   = 202
	codeIndexNotNumber = 203
	codeInvalidField   = 209
	codeInvalidForm    = 210
	codeRefreshValue   = 211
	codeRefreshTTL     = 212
	codeInternal       = 300
	codeCleared        = 401
)

// errorCodes holds the message and the HTTP status of each error code.
var errorCodes = map[int]struct {
	message string
	status  int
}{
	codeNotFound:      {"Key not found", http.StatusNotFound},
	codeCompareFailed: {"Compare failed", http.StatusPreconditionFailed},
	codeNotFile:       {"Not a file", http.StatusForbidden},
	codeNotDir:        {"Not a directory", http.StatusBadRequest},
	codeExists:        {"Key already exists", http.StatusPreconditionFailed},
	codeRootReadOnly:  {"Root is read only", http.StatusBadRequest},
	codeDirNotEmpty:   {"Directory not empty", http.StatusForbidden},
	codeUnauthorized:  {"The request requires user authentication", http.StatusUnauthorized},
	// not a 5xx status, because v2 clients would retry the request
	codeQuota:          {"Prefix quota exceeded", http.StatusForbidden},
	codePrevValue:      {"PrevValue is Required in POST form", http.StatusBadRequest},
	codeTTLNotNumber:   {"The given TTL in POST form is not a number", http.StatusBadRequest},
	codeIndexNotNumber: {"The given index in POST form is not a number", http.StatusBadRequest},
	codeInvalidField:   {"Invalid field", http.StatusBadRequest},
	codeInvalidForm:    {"Invalid POST form", http.StatusBadRequest},
	codeRefreshValue:   {"Value provided on refresh", http.StatusBadRequest},
	codeRefreshTTL:     {"A TTL must be provided on refresh", http.StatusBadRequest},
	codeCleared:        {"The event in requested index is outdated and cleared", http.StatusBadRequest},
	codeInternal:       {"Raft Internal Error", http.StatusInternalServerError},
}

func newError(code int, cause string, index int64) *Error {
	return &Error{Code: code, Message: errorCodes[code].message, Cause: cause, Index: index}
}

// toError converts any error to a v2 error.
func toError(err error) *Error {
	if e, ok := errors.AsType[*Error](err); ok {
		return e
	}
	s, _ := status.FromError(err)
	switch {
	case errors.Is(err, context.DeadlineExceeded), s.Code() == codes.DeadlineExceeded:
		return newError(codeInternal, rpctypes.ErrTimeout.Error(), 0)
	case s.Code() == codes.PermissionDenied, s.Code() == codes.Unauthenticated, s.Message() == rpctypes.ErrUserEmpty.Error():
		return newError(codeUnauthorized, "Insufficient credentials", 0)
	case strings.HasPrefix(s.Message(), "etcdserver: prefix quota exceeded"):
		return newError(codeQuota, s.Message(), 0)
	case s.Code() == codes.Unknown && s.Message() == "":
		return newError(codeInternal, err.Error(), 0)
	}
	return newError(codeInternal, s.Message(), 0)
}

// writeTo writes e as the response.
func (e *Error) writeTo(w http.ResponseWriter) {
	w.Header().Set("X-Etcd-Index", fmt.Sprint(e.Index))
	writeJSON(w, errorCodes[e.Code].status, e)
}
