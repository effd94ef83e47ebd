package source

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/musterhq/muster/sdk"
)

func TestUnknownOutcomeIsRetryable(t *testing.T) {
	h := handler(func(*http.Request, []byte) (any, error) { return nil, sdk.ErrUnknownOutcome })
	w := httptest.NewRecorder()
	h.serve(w, httptest.NewRequestWithContext(t.Context(), http.MethodPut, "/v1/agent/services/web", nil))
	if w.Code != http.StatusServiceUnavailable {
		t.Errorf("status = %d, want 503", w.Code)
	}
}
