package v2http

import (
	"context"
	"encoding/json"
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

// codeTable returns the message and the HTTP status for an error code.
func codeTable(code int) (message string, httpStatus int) {
	switch code {
	case codeNotFound:
		return "Key not found", http.StatusNotFound
	case codeCompareFailed:
		return "Compare failed", http.StatusPreconditionFailed
	case codeNotFile:
		return "Not a file", http.StatusForbidden
	case codeNotDir:
		return "Not a directory", http.StatusBadRequest
	case codeExists:
		return "Key already exists", http.StatusPreconditionFailed
	case codeRootReadOnly:
		return "Root is read only", http.StatusBadRequest
	case codeDirNotEmpty:
		return "Directory not empty", http.StatusForbidden
	case codeUnauthorized:
		return "The request requires user authentication", http.StatusUnauthorized
	case codeQuota:
		return "Prefix quota exceeded", http.StatusForbidden // v2 clients retry every 5xx
	case codePrevValue:
		return "PrevValue is Required in POST form", http.StatusBadRequest
	case codeTTLNotNumber:
		return "The given TTL in POST form is not a number", http.StatusBadRequest
	case codeIndexNotNumber:
		return "The given index in POST form is not a number", http.StatusBadRequest
	case codeInvalidField:
		return "Invalid field", http.StatusBadRequest
	case codeInvalidForm:
		return "Invalid POST form", http.StatusBadRequest
	case codeRefreshValue:
		return "Value provided on refresh", http.StatusBadRequest
	case codeRefreshTTL:
		return "A TTL must be provided on refresh", http.StatusBadRequest
	case codeCleared:
		return "The event in requested index is outdated and cleared", http.StatusBadRequest
	}
	return "Raft Internal Error", http.StatusInternalServerError
}

func newError(code int, cause string, index int64) *Error {
	message, _ := codeTable(code)
	return &Error{Code: code, Message: message, Cause: cause, Index: index}
}

// toError converts any error to a v2 error.
func toError(err error) *Error {
	var e *Error
	if errors.As(err, &e) {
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
	_, code := codeTable(e.Code)
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("X-Etcd-Index", fmt.Sprint(e.Index))
	w.WriteHeader(code)
	_ = json.NewEncoder(w).Encode(e) // fails only if the client has disconnected
}
