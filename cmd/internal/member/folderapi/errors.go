package folderapi

import (
	"errors"
	"net/http"

	"github.com/musterhq/muster/cmd/internal/inspect"
	"github.com/musterhq/muster/cmd/internal/keysync"
	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/client/httpstatus"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/sdk"
)

func newBody(kind string, args ...any) *inspect.ErrorBody {
	p := phrase.New(kind, args...)
	return &inspect.ErrorBody{Text: p.Text, Kind: p.Kind, Args: p.Args}
}

// newError returns an HTTP error whose text is a phrase that the console can translate.
func newError(status int, kind string, args ...any) error {
	return &httpx.Error{Status: status, Err: newBody(kind, args...)}
}

func badParameter(name, problem string) error {
	return newError(http.StatusBadRequest, "refused.parameter", "name", name, "problem", problem)
}

func fileTooLarge() error {
	return newError(http.StatusRequestEntityTooLarge, "folder.file_too_large", "keys", maxKeys, "size", phrase.BinaryBytes(maxFileBytes))
}

// explain gives a status and a phrase to the errors that keysync returns before it writes.
func explain(err error) error {
	if e, ok := errors.AsType[*keysync.CompactedError](err); ok {
		return newError(http.StatusGone, "folder.compacted", "rev", e.Revision)
	}
	if errors.Is(err, keysync.ErrPlanTooLarge) {
		return newError(http.StatusRequestEntityTooLarge, "folder.plan_too_large", "size", phrase.BinaryBytes(maxPlanBytes))
	}
	return err
}

// refusalOf returns the error for a plan that is refused, or nil.
func refusalOf(p *keysync.Plan) error {
	switch {
	case p.Refusal == nil:
		return nil
	case errors.Is(p.Refusal, keysync.ErrPruneEmpty):
		return newError(http.StatusConflict, "folder.prune_empty")
	case errors.Is(p.Refusal, keysync.ErrPruneSiblings):
		return newError(http.StatusConflict, "folder.prune_siblings", "folder", keysync.Display(p.Prefix+"/"))
	}
	status := httpstatus.Of(p.Refusal,
		httpstatus.Rule{Err: keysync.ErrValueTooLarge, Status: http.StatusRequestEntityTooLarge},
		httpstatus.Rule{Err: sdk.ErrQuotaExceeded, Status: http.StatusInsufficientStorage})
	return newError(status, "folder.refused", "problem", p.Refusal)
}

// errorBody returns the body of an error response.
func errorBody(status int, err error) *inspect.ErrorBody {
	if body, ok := errors.AsType[*inspect.ErrorBody](err); ok {
		return body
	}
	switch status {
	case http.StatusUnauthorized:
		return inspect.Unauthorized(err)
	case http.StatusTooManyRequests, http.StatusServiceUnavailable, http.StatusGatewayTimeout:
		return newBody("refused.unavailable", "error", err)
	}
	return newBody("folder.failed", "problem", err)
}
